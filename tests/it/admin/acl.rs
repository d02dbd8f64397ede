//! `/api/v1/acl`: valid, unauthorized and malformed requests.

use serde_json::{Value, json};
use tempfile::TempDir;
use tidings_testkit::http;
use tidings_testkit::node::Node;
use tidings_testkit::openapi::violations;

use super::{get_json, node, settings};

const DENIED: &str = "/api/v1/acl/denied-torrents";

/// Starts a node with a data directory. Returns it with its admin address and an `authorization` header line.
pub fn node_with_token(dir: &TempDir) -> (Node, std::net::SocketAddr, String) {
    start_with_token(settings(), dir)
}

pub fn start_with_token(mut settings: super::Settings, dir: &TempDir) -> (Node, std::net::SocketAddr, String) {
    settings.node.data_dir = tidings_config::DataDir::Named(dir.path().to_owned());
    let (node, admin) = node(settings);
    (node, admin, http::authorization(dir.path()))
}

pub fn send(admin: std::net::SocketAddr, line: &str, token: &str, body: &str) -> (u16, Value) {
    let reply = http::submit(admin, line, token, body);
    (reply.status, reply.json())
}

#[test]
fn acl_changes_apply_and_match_schema() {
    let dir = TempDir::new().unwrap();
    let (node, admin, token) = node_with_token(&dir);
    let tracker = node.http();
    let (_, document) = get_json(admin, "/api/v1/openapi.json");
    let change = |entries: &[&str], more: Value| {
        let mut body = json!({ "action": "add", "entries": entries, "author": "ann", "reason": "notice 4711" });
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        send(admin, &format!("POST {DENIED}"), &token, &body.to_string())
    };
    let hash = [0xab; 20];
    let hex = hex::encode(hash);
    let announce = || http::announce(tracker, &hash, 7000, "").text();

    let (status, response) = change(&[&hex], json!({ "dry_run": true }));
    assert_eq!((status, &response["changed"], &response["dry_run"]), (200, &1.into(), &true.into()));
    assert!(announce().contains("8:interval"));
    let (status, response) = change(&[&hex], json!({}));
    assert_eq!(
        (status, response),
        (200, json!({ "name": "denied-torrents", "changed": 1, "entries": 1, "dry_run": false }))
    );
    assert!(announce().contains("does not serve this torrent"));
    assert_eq!(change(&[&hex], json!({})).1["changed"], 0, "requests are idempotent");

    for (path, described) in [("/api/v1/acl", "/api/v1/acl"), (DENIED, "/api/v1/acl/{name}")] {
        let (status, response) = send(admin, &format!("GET {path}"), &token, "");
        assert_eq!((status, violations(&document, described, &response)), (200, Vec::new()), "{response:#}");
    }
    let (_, page) = send(admin, &format!("GET {DENIED}?limit=1"), &token, "");
    assert_eq!((&page["entries"], &page["has_more"]), (&json!([hex]), &false.into()));
    assert_eq!((&page["history"][0]["author"], &page["history"][0]["reason"]), (&"ann".into(), &"notice 4711".into()));

    // Client programs, by peer id and by user agent.
    let entries = ["-XL", "agent:Taker/"];
    let body = json!({ "action": "add", "entries": entries, "author": "ann", "reason": "never uploads" });
    assert_eq!(send(admin, "POST /api/v1/acl/blocked-clients", &token, &body.to_string()).0, 200);
    let program = |id: &str| {
        let rest = format!("&peer_id={id}-000000000000");
        http::announce(tracker, &[7; 20], 7000, &rest).text()
    };
    assert!(program("-XL0012").contains("does not serve your BitTorrent client"));
    assert!(program("-TR4000").contains("8:interval"));
    let agent = |name: &str| {
        let target = http::announce_target(&[7; 20], 7000, "");
        http::get_with(tracker, &target, &format!("user-agent: {name}\r\n")).text()
    };
    assert!(agent("Taker/1.0").contains("does not serve your BitTorrent client"));
    assert!(agent("Giver/1.0").contains("8:interval"));
}

#[test]
fn rejected_requests_change_nothing() {
    let dir = TempDir::new().unwrap();
    let (_node, admin, token) = node_with_token(&dir);
    let good = json!({ "action": "add", "entries": ["ab".repeat(20)], "author": "ann", "reason": "why" });
    let with = |key: &str, value: Value| {
        let mut body = good.clone();
        body[key] = value;
        body.to_string()
    };
    for (line, token, body, status, detail) in [
        (format!("POST {DENIED}"), "", good.to_string(), 401, "admin.token_file"),
        (format!("GET {DENIED}"), "", String::new(), 401, "admin.token_file"),
        (
            "GET /api/v1/acl".into(),
            "authorization: Bearer 0101010101010101\r\n",
            String::new(),
            401,
            "admin.token_file",
        ),
        ("POST /api/v1/acl/others".into(), &*token, good.to_string(), 404, "denied-torrents"),
        (format!("POST {DENIED}"), &*token, with("entries", json!(["ab"])), 400, "expected an info hash"),
        (format!("POST {DENIED}"), &*token, with("reason", json!("")), 400, "1 to 256 characters"),
        (format!("POST {DENIED}"), &*token, with("author", json!("a\nb")), 400, "single lines"),
        (format!("POST {DENIED}"), &*token, with("invented", json!(1)), 400, "invented"),
        (format!("POST {DENIED}"), &*token, with("replacement", json!(7)), 409, "start again"),
        (format!("POST {DENIED}"), &*token, "{".into(), 400, "invalid request body"),
        (
            format!("POST {DENIED}"),
            &*token,
            with("entries", json!(vec!["ab".repeat(20); 32_769])),
            400,
            "more than 32768",
        ),
        (format!("POST {DENIED}"), &*token, with("reason", json!("x".repeat(2 << 20))), 413, "exceeds 2 MiB"),
        (format!("GET {DENIED}?limit=0"), &*token, String::new(), 400, "limit=N"),
        (format!("GET {DENIED}?after=x"), &*token, String::new(), 400, "not an entry"),
        (format!("DELETE {DENIED}"), &*token, String::new(), 405, "method not allowed"),
    ] {
        let (actual, problem) = send(admin, &line, token, &body);
        assert_eq!(actual, status, "{line}: {problem}");
        assert!(problem["detail"].as_str().unwrap().contains(detail), "{line}: {problem}");
    }
    let (_, lists) = send(admin, "GET /api/v1/acl", &token, "");
    assert!(lists["lists"].as_array().unwrap().iter().all(|list| list["entries"] == 0 && list["changes"] == 0));
}
