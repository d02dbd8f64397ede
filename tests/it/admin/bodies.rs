//! What all endpoints require of a JSON request body.

use serde_json::{Value, json};
use tempfile::TempDir;
use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

#[test]
fn array_is_rejected_in_place_of_an_object() {
    let dir = TempDir::new().unwrap();
    let settings = [format!("node.data_dir={}", dir.path().display()), "private.enabled=true".into()];
    let node = TrackerProcess::start_with(None, &settings, &[]);
    let token = http::authorization(dir.path());
    let post = |path: &str, body: &Value| {
        http::submit(node.admin, &format!("POST /api/v1/private/{path}"), &token, &body.to_string()).status
    };
    wait_until("the node has its tables", || post("users", &json!({ "users": [{ "name": "ann" }] })) == 200);

    let hash = "ab".repeat(20);
    let mut accepted = Vec::new();
    for (path, object, array) in [
        ("token-key", json!({ "grace_seconds": 0 }), json!([0])),
        ("factors", json!({ "upload_factor": 100, "download_factor": 100 }), json!([100, 100])),
        ("users", json!({ "users": [{ "name": "bob" }] }), json!([[{ "name": "bob" }]])),
        ("torrents", json!({ "torrents": [{ "info_hash": hash }] }), json!([[{ "info_hash": hash }]])),
    ] {
        assert_eq!(post(path, &object), 200, "{object}");
        if post(path, &array) != 400 {
            accepted.push(path);
        }
    }
    assert!(accepted.is_empty(), "{accepted:?}");
}
