//! The OpenAPI document and error responses.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use tidings_common::clock::SystemClock;
use tidings_node::server::Launch;
use tidings_protocol::Event;
use tidings_telemetry::trace::{TraceExport, TraceOptions};
use tidings_testkit::http;
use tidings_testkit::node::Node;
use tidings_testkit::openapi::violations;
use tidings_testkit::wait::wait_for;

use super::{HASH, announce, get, get_json, node, request, settings};

#[test]
fn responses_match_openapi_document() {
    let mut settings = settings();
    settings.set("telemetry.sample_ratio", "1.0").unwrap();
    let export = TraceOptions::new(&settings.without_stored(), |_| None).map(TraceExport::start).transpose().unwrap();
    let node = Node::launch(Launch::default(), settings, Arc::new(SystemClock::start()), export.as_ref()).unwrap();
    let admin = node.admin();
    let http = node.http();
    announce(&node, 1000, 3, Event::Started, false);
    http::announce(http, &HASH.0, 7, "");
    let trace = wait_for("the announce is traced", || {
        get_json(admin, "/api/v1/traces").1["traces"][0]["id"].as_str().map(str::to_owned)
    });
    let (_, document) = get_json(admin, "/api/v1/openapi.json");
    let described: BTreeSet<&str> = document["paths"].as_object().unwrap().keys().map(String::as_str).collect();

    let guide = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guide/admin-api.md")).unwrap();
    let words = guide.split(|c: char| c.is_whitespace() || c == '`' || c == ',');
    let listed: BTreeSet<&str> = words.filter(|word| word.starts_with("/api/v1/") && word.len() > 8).collect();
    assert_eq!(listed, described, "paths in docs/guide/admin-api.md");

    for path in described {
        let target = path.replace("{info_hash}", &HASH.to_string()).replace("{id}", &trace);
        let target = target.replace("{info_hashes}", &format!("{HASH},{HASH}"));
        let target = target.replace("/lookup", &format!("/lookup?subject={HASH}"));
        let has_get = document["paths"][path].get("get").is_some();
        if path.starts_with("/api/v1/acl")
            || path.ends_with("/copies")
            || path == "/api/v1/backup"
            || path == "/api/v1/plans"
            || path == "/api/v1/clients/addresses"
            || path.starts_with("/api/v1/private")
        {
            // This node has no token. `acl.rs` covers authorized requests.
            assert_eq!(get(admin, &target).0, 403, "{path}");
        } else if path.ends_with("openapi.json") {
            assert!(document["openapi"].as_str().unwrap().starts_with("3.1"));
        } else if has_get {
            let (status, mut response) = get_json(admin, &target);
            assert_eq!(status, 200, "{path}: {response:#}");
            assert_eq!(violations(&document, path, &response), Vec::<String>::new(), "{path}: {response:#}");
            let object = if response.is_array() { &mut response[0] } else { &mut response };
            object.as_object_mut().unwrap().insert("invented".into(), Value::Null);
            assert_eq!(violations(&document, path, &response).len(), 1, "undocumented fields must be detected");
        } else {
            assert_eq!(request(admin, &format!("GET {path}")).0, 405, "{path}");
        }
    }
}

#[test]
fn api_errors_are_problem_details() {
    let (_node, admin) = node(settings());
    for (line, status, detail) in [
        ("GET /api/v1/swarms/xyz", 400, "40 hexadecimal digits"),
        ("GET /api/v1/swarms/%ff", 400, "40 hexadecimal digits"),
        ("GET /api/v1/swarms/0000000000000000000000000000000000000000", 404, "no recent announces"),
        ("GET /api/v1/unknown", 404, "/api/v1/openapi.json"),
        ("POST /api/v1/node", 405, "method not allowed"),
        ("DELETE /api/v1/leave", 405, "method not allowed"),
        ("POST /api/v1/leave", 403, "admin.token_file"),
    ] {
        let (actual, head, body) = request(admin, line);
        assert!(actual == status && head.contains("content-type: application/problem+json"), "{line}: {head}");
        let problem: Value = serde_json::from_str(&body).unwrap();
        assert_eq!((&problem["type"], &problem["status"]), (&"about:blank".into(), &status.into()), "{line}");
        assert!(problem["detail"].as_str().unwrap().contains(detail), "{line}: {body}");
        assert!(!problem["title"].as_str().unwrap().is_empty());
    }
    let (_, head, _) = request(admin, "GET /unknown");
    assert!(head.contains("text/plain"), "{head}");
}
