//! `/api/v1/lists`, as operators and strangers use it.

use serde_json::{Value, json};
use tempfile::TempDir;
use tidings_node::server::Node;
use tidings_testkit::http;
use tidings_testkit::openapi::mistakes;

use super::{get_json, node, settings};

const DENIED: &str = "/api/v1/lists/denied-torrents";

/// A node with a token, and that token.
pub async fn started(dir: &TempDir) -> (Node, std::net::SocketAddr, String) {
    let mut settings = settings();
    settings.node.data_dir = Some(dir.path().to_owned());
    let (node, ops) = node(settings).await;
    let token = std::fs::read_to_string(dir.path().join("ops-token")).unwrap();
    (node, ops, format!("authorization: Bearer {}\r\n", token.trim()))
}

pub fn send(ops: std::net::SocketAddr, line: &str, token: &str, body: &str) -> (u16, Value) {
    let headers = format!("{token}content-length: {}\r\n", body.len());
    let reply = tokio::task::block_in_place(|| http::send_with_body(ops, line, &headers, body.as_bytes())).unwrap();
    (reply.status, serde_json::from_slice(&reply.body).unwrap_or_else(|error| panic!("{error}: {}", reply.text())))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_is_changed_with_the_token_and_as_described() {
    let dir = TempDir::new().unwrap();
    let (node, ops, token) = started(&dir).await;
    let tracker = node.addrs().http[0];
    let (_, document) = get_json(ops, "/api/v1/openapi.json").await;
    let change = |entries: &[&str], more: Value| {
        let mut body = json!({ "action": "add", "entries": entries, "author": "ann", "reason": "notice 4711" });
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        send(ops, &format!("POST {DENIED}"), &token, &body.to_string())
    };
    let hash = [0xab; 20];
    let hex = hex::encode(hash);
    let announce = || tokio::task::block_in_place(|| http::announce(tracker, &hash, 7000, "")).text();

    let (status, answer) = change(&[&hex], json!({ "dry_run": true }));
    assert_eq!((status, &answer["changed"], &answer["dry_run"]), (200, &1.into(), &true.into()));
    assert!(announce().contains("8:interval"));
    let (status, answer) = change(&[&hex], json!({}));
    assert_eq!(
        (status, answer),
        (200, json!({ "name": "denied-torrents", "changed": 1, "entries": 1, "dry_run": false }))
    );
    assert!(announce().contains("does not serve this torrent"));
    assert_eq!(change(&[&hex], json!({})).1["changed"], 0, "a request can be sent again");

    for (path, described) in [("/api/v1/lists", "/api/v1/lists"), (DENIED, "/api/v1/lists/{name}")] {
        let (status, answer) = send(ops, &format!("GET {path}"), &token, "");
        assert_eq!((status, mistakes(&document, described, &answer)), (200, Vec::new()), "{answer:#}");
    }
    let (_, page) = send(ops, &format!("GET {DENIED}?limit=1"), &token, "");
    assert_eq!((&page["entries"], &page["more"]), (&json!([hex]), &false.into()));
    assert_eq!((&page["history"][0]["author"], &page["history"][0]["reason"]), (&"ann".into(), &"notice 4711".into()));

    // Client programs, by peer id and by user agent.
    let body = json!({ "action": "add", "entries": ["-XL", "agent:Taker/"], "author": "ann", "reason": "takes and never gives" });
    assert_eq!(send(ops, "POST /api/v1/lists/blocked-clients", &token, &body.to_string()).0, 200);
    let program = |id: &str| {
        let rest = format!("&peer_id={id}-000000000000");
        tokio::task::block_in_place(|| http::announce(tracker, &[7; 20], 7000, &rest)).text()
    };
    assert!(program("-XL0012").contains("does not serve your BitTorrent program"));
    assert!(program("-TR4000").contains("8:interval"));
    let agent = |name: &str| {
        let target = http::announce_target(&[7; 20], 7000, "");
        tokio::task::block_in_place(|| http::get_with(tracker, &target, &format!("user-agent: {name}\r\n"))).text()
    };
    assert!(agent("Taker/1.0").contains("does not serve your BitTorrent program"));
    assert!(agent("Giver/1.0").contains("8:interval"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_and_mistakes_change_nothing() {
    let dir = TempDir::new().unwrap();
    let (node, ops, token) = started(&dir).await;
    let good = json!({ "action": "add", "entries": ["ab".repeat(20)], "author": "ann", "reason": "why" });
    let with = |key: &str, value: Value| {
        let mut body = good.clone();
        body[key] = value;
        body.to_string()
    };
    for (line, token, body, status, detail) in [
        (format!("POST {DENIED}"), "", good.to_string(), 401, "ops.token_file"),
        (format!("GET {DENIED}"), "", String::new(), 401, "ops.token_file"),
        (
            "GET /api/v1/lists".into(),
            "authorization: Bearer 0101010101010101\r\n",
            String::new(),
            401,
            "ops.token_file",
        ),
        ("POST /api/v1/lists/others".into(), &*token, good.to_string(), 404, "denied-torrents"),
        (format!("POST {DENIED}"), &*token, with("entries", json!(["ab"])), 400, "40 hexadecimal digits"),
        (format!("POST {DENIED}"), &*token, with("reason", json!("")), 400, "1 to 256 characters"),
        (format!("POST {DENIED}"), &*token, with("author", json!("a\nb")), 400, "without line breaks"),
        (format!("POST {DENIED}"), &*token, with("invented", json!(1)), 400, "invented"),
        (format!("POST {DENIED}"), &*token, with("replacement", json!(7)), 409, "begin again"),
        (format!("POST {DENIED}"), &*token, "{".into(), 400, "no change"),
        (
            format!("POST {DENIED}"),
            &*token,
            with("entries", json!(vec!["ab".repeat(20); 32_769])),
            400,
            "at most 32768",
        ),
        (format!("POST {DENIED}"), &*token, with("reason", json!("x".repeat(2 << 20))), 413, "several changes"),
        (format!("GET {DENIED}?limit=0"), &*token, String::new(), 400, "limit=N"),
        (format!("GET {DENIED}?after=x"), &*token, String::new(), 400, "40 hexadecimal digits"),
        (format!("DELETE {DENIED}"), &*token, String::new(), 405, "POST"),
    ] {
        let (answered, problem) = send(ops, &line, token, &body);
        assert_eq!(answered, status, "{line}: {problem}");
        assert!(problem["detail"].as_str().unwrap().contains(detail), "{line}: {problem}");
    }
    let (_, lists) = send(ops, "GET /api/v1/lists", &token, "");
    assert!(lists["lists"].as_array().unwrap().iter().all(|list| list["entries"] == 0 && list["changes"] == 0));
    node.stop().await;
}
