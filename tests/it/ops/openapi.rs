//! The description of `/api/v1`, and problems.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use tidings_common::clock::SystemClock;
use tidings_common::telemetry::trace::{TraceExport, TraceOptions};
use tidings_node::server::Node;
use tidings_protocol::Event;
use tidings_testkit::http;
use tidings_testkit::openapi::mistakes;
use tidings_testkit::wait::eventually;

use super::{HASH, announce, get, get_json, node, request, settings};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_path_is_described_and_answers_as_described() {
    let mut settings = settings();
    settings.telemetry.sample_ratio = 1.0;
    let export = TraceOptions::new(&settings, |_| None).unwrap().map(TraceExport::start).transpose().unwrap();
    let node = Node::start(settings, Arc::new(SystemClock::start()), export.as_ref()).await.unwrap();
    let (ops, http) = (node.addrs().ops.unwrap(), node.addrs().http[0]);
    announce(&node, 1000, 3, Event::Started, false).await;
    tokio::task::block_in_place(|| http::announce(http, &HASH.0, 7, ""));
    let mut trace = String::new();
    eventually("the announce is a trace", async || {
        let (_, list) = get_json(ops, "/api/v1/traces").await;
        trace = list["traces"][0]["id"].as_str().unwrap_or_default().to_owned();
        !trace.is_empty()
    })
    .await;
    let (_, document) = get_json(ops, "/api/v1/openapi.json").await;
    let described: BTreeSet<&str> = document["paths"].as_object().unwrap().keys().map(String::as_str).collect();

    let known = get(ops, "/unknown").await.1;
    let pages = [known, std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/operations.md")).unwrap()];
    for page in &pages {
        let words = page.split(|c: char| c.is_whitespace() || c == '`' || c == ',');
        let listed: BTreeSet<&str> = words.filter(|word| word.starts_with("/api/v1/") && word.len() > 8).collect();
        assert_eq!(listed, described);
    }

    for path in described {
        let answered = path.replace("{hex}", &HASH.to_string()).replace("{id}", &trace);
        if path.starts_with("/api/v1/lists") || path == "/api/v1/plays" {
            // This node has no token. `lists.rs` tests the answers with one.
            assert_eq!(get(ops, &answered).await.0, 403, "{path}");
        } else if path.ends_with("openapi.json") {
            assert!(document["openapi"].as_str().unwrap().starts_with("3.1"));
        } else if document["paths"][path].get("get").is_some() {
            let mut answer = Value::Null;
            // On a busy machine, what has to be found may take longer than it may.
            eventually(path, async || {
                let (status, latest) = get_json(ops, &answered).await;
                answer = latest;
                status == 200
            })
            .await;
            assert_eq!(mistakes(&document, path, &answer), Vec::<String>::new(), "{path}: {answer:#}");
            answer.as_object_mut().unwrap().insert("invented".into(), Value::Null);
            assert_eq!(mistakes(&document, path, &answer).len(), 1, "the check finds fields that are not described");
        } else {
            assert_eq!(request(ops, &format!("GET {path}")).await.0, 405, "{path}");
        }
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_fails_under_the_api_is_a_problem() {
    let (node, ops) = node(settings()).await;
    for (line, status, detail) in [
        ("GET /api/v1/swarms/xyz", 400, "40 hexadecimal digits"),
        ("GET /api/v1/swarms/%ff", 400, "40 hexadecimal digits"),
        ("GET /api/v1/swarms/0000000000000000000000000000000000000000", 404, "no peer has announced"),
        ("GET /api/v1/unknown", 404, "/api/v1/openapi.json"),
        ("POST /api/v1/node", 405, "GET or HEAD"),
        ("DELETE /api/v1/leave", 405, "POST"),
        ("POST /api/v1/leave", 403, "ops.token_file"),
    ] {
        let (answered, head, body) = request(ops, line).await;
        assert!(answered == status && head.contains("content-type: application/problem+json"), "{line}: {head}");
        let problem: Value = serde_json::from_str(&body).unwrap();
        assert_eq!((&problem["type"], &problem["status"]), (&"about:blank".into(), &status.into()), "{line}");
        assert!(problem["detail"].as_str().unwrap().contains(detail), "{line}: {body}");
        assert!(!problem["title"].as_str().unwrap().is_empty());
    }
    let (_, head, _) = request(ops, "GET /unknown").await;
    assert!(head.contains("text/plain"), "{head}");
    node.stop().await;
}
