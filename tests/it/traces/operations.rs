//! Spans of admin requests, backups and checkpoints.

use std::fs;

use opentelemetry_proto::tonic::trace::v1::span::SpanKind::{Internal, Server};
use serde_json::json;
use tempfile::TempDir;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::collector::Receiver;
use tidings_testkit::http::{self, Reply};
use tidings_testkit::network::Network;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::{wait_for, wait_until};

use super::probe::Caller;
use super::{FAST_EXPORT, tree};

const PASSKEY: &str = "canary0passkey0must0not0leak0000";
const INFO_HASH: [u8; 20] = [0xab; 20];
const BACKUP: &str = "GET /api/v1/backup";

/// A standalone node in private mode, with one user and one torrent.
struct Node {
    tracker: TrackerProcess,
    receiver: Receiver,
    token: String,
    dir: TempDir,
}

impl Node {
    fn start() -> Self {
        let receiver = Receiver::start();
        let dir = TempDir::new().unwrap();
        let settings = [
            receiver.setting(),
            format!("node.data_dir={}", dir.path().display()),
            "private.enabled=true".into(),
            "private.checkpoint_interval=1s".into(),
        ];
        let tracker = TrackerProcess::start_with(None, &settings, &FAST_EXPORT);
        let token = fs::read_to_string(dir.path().join("admin-token")).unwrap().trim().to_owned();
        let node = Self { tracker, receiver, token, dir };
        wait_until("the node has all data", || node.send("GET /api/v1/private/users", "", "").status == 200);
        let users = json!({ "users": [{ "id": 1, "name": "ann", "passkey": PASSKEY }] });
        let torrents = json!({ "torrents": [{ "id": 1, "info_hash": hex::encode(INFO_HASH) }] });
        for (request, body) in [("POST /api/v1/private/users", users), ("POST /api/v1/private/torrents", torrents)] {
            let reply = node.send(request, "", &body.to_string());
            assert_eq!(reply.status, 200, "{}", reply.text());
        }
        node
    }

    /// Sends an admin request with the token.
    fn send(&self, request: &str, headers: &str, body: &str) -> Reply {
        http::submit(self.tracker.admin, request, &(http::authorization(self.dir.path()) + headers), body)
    }

    /// Returns the names of the root spans in a list of traces.
    fn listed(&self, query: &str) -> Vec<String> {
        let reply = self.send(&format!("GET /api/v1/traces?limit=1000&{query}"), "", "");
        let list = reply.json();
        list["traces"].as_array().unwrap().iter().map(|trace| trace["root"].as_str().unwrap().to_owned()).collect()
    }
}

fn traceparent(caller: &Caller) -> String {
    format!("traceparent: {}\r\n", caller.traceparent())
}

#[test]
fn change_is_traced_by_route_without_credentials() {
    const NAME: &str = "DELETE /api/v1/private/torrents/{info_hash}";
    let node = Node::start();
    let request = format!("DELETE /api/v1/private/torrents/{}?passkey={PASSKEY}", hex::encode(INFO_HASH));
    assert_eq!(node.send(&request, "", "").status, 200);

    let seen = node.receiver.wait_for_span(NAME);
    assert_eq!(seen.span.kind(), Server);
    assert_eq!(seen.attribute("http.request.method").unwrap(), "DELETE");
    assert_eq!(seen.attribute("http.route").unwrap(), "/api/v1/private/torrents/{info_hash}");
    assert_eq!(seen.attribute("http.response.status_code").unwrap(), "200");
    assert!(!seen.has_failed(), "{seen:?}");
    node.receiver.wait_for_span("POST /api/v1/private/users");
    let text = format!("{:?}", node.receiver.spans());
    assert!(!text.contains(PASSKEY) && !text.contains(&node.token), "{text}");
    tree::check_private_text(&text);

    assert!(node.listed("cluster").iter().any(|root| root == NAME));
    assert_eq!(node.listed(""), [""; 0], "the default list has only client requests");
}

#[test]
fn polled_and_unauthenticated_requests_are_not_traced() {
    let node = Node::start();
    for path in ["/healthz", "/readyz", "/metrics", "/console/console.css", "/api/v1/nodes", "/api/v1/traces"] {
        node.send(&format!("GET {path}"), "", "");
    }
    assert_eq!(node.send("POST /api/v1/site", "", r#"{"state_digest":""}"#).status, 200);
    let stranger = traceparent(&Caller::new());
    for (request, status) in [("GET /api/v1/nodes", 200), (BACKUP, 401), ("POST /api/v1/emergency", 401)] {
        assert_eq!(http::send(node.tracker.admin, request, &stranger).unwrap().status, status, "{request}");
    }

    // Spans are exported in order, so this one also acts as a barrier.
    let caller = Caller::new();
    assert_eq!(node.send("GET /api/v1/private/users/nobody", &traceparent(&caller), "").status, 404);
    let read = wait_for("the traced read", || node.receiver.trace(&caller.trace).pop());
    assert_eq!(read.span.parent_span_id, caller.span);
    assert!(!read.has_failed(), "a client error is not the server's failure");

    let mut requests = node.receiver.spans();
    requests.retain(|seen| seen.span.kind() == Server);
    assert_eq!(
        tree::names(&requests),
        ["GET /api/v1/private/users/{user}", "POST /api/v1/private/torrents", "POST /api/v1/private/users"]
    );
}

#[test]
fn backup_is_a_child_of_its_request() {
    let node = Node::start();
    let reply = node.send(BACKUP, "", "");
    assert_eq!(reply.status, 200, "{}", reply.text());

    let spans = node.receiver.trace(&node.receiver.wait_for_span(BACKUP).span.trace_id);
    tree::check(&spans, &[]);
    let backup = tree::find(&spans, "backup", Internal);
    assert_eq!(backup.attribute("tidings.bytes").unwrap(), reply.body.len().to_string());
    assert!(backup.attribute("tidings.records").is_some() && !backup.has_failed(), "{backup:?}");
}

#[test]
fn failed_backup_has_an_error_status() {
    let receiver = Receiver::start();
    let mut cluster = Cluster::new(Network::loopback(), &[&receiver.setting(), "private.enabled=true"]);
    cluster.environment = FAST_EXPORT.to_vec();
    // A new private cluster has no data until all its seeds are up.
    cluster.launch("eu-1", &[]);
    let admin = cluster.admin("eu-1");
    wait_until("the admin API", || http::try_get(admin, "/healthz").is_ok());
    let authorization = http::authorization(&cluster.data_dir("eu-1"));
    assert_eq!(http::send(admin, BACKUP, &authorization).unwrap().status, 503);

    for (name, error_type) in [(BACKUP, "503"), ("backup", "incomplete")] {
        let seen = receiver.wait_for_span(name);
        assert!(seen.has_failed(), "{seen:?}");
        assert_eq!(seen.attribute("error.type").unwrap(), error_type);
    }
    let list = http::send(admin, "GET /api/v1/traces?cluster", &authorization).unwrap().json();
    let listed = list["traces"].as_array().unwrap().iter().find(|trace| trace["root"] == BACKUP);
    assert_eq!(listed.unwrap()["status"], "503");
}

#[test]
fn checkpoint_is_traced_unless_idle() {
    const NAME: &str = "accounting.checkpoint";
    let node = Node::start();
    let modified = || fs::metadata(node.dir.path().join("accounts/manifest.0")).unwrap().modified().unwrap();
    let before = modified();
    wait_until("an idle checkpoint", || modified() > before);
    let target = http::announce_target(&INFO_HASH, 7000, "&uploaded=0&downloaded=0&event=started");
    let reply = http::get(node.tracker.http[0], &target.replacen("/announce", &format!("/announce/{PASSKEY}"), 1));
    assert!(!reply.contains(b"failure reason"), "{}", reply.text());

    // The idle checkpoint would have been exported first.
    let checkpoint = node.receiver.wait_for_span(NAME);
    assert_eq!(checkpoint.attribute("tidings.announces").unwrap(), "1");
    assert_eq!(checkpoint.attribute("tidings.accounts").unwrap(), "1");
    assert!(node.listed("cluster").iter().any(|root| root == NAME));
}
