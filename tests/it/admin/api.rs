//! The node and swarm resources, routing, and the admin server's protections.

use std::time::Duration;

use tidings_node::server::StartError;
use tidings_protocol::{Event, InfoHash};
use tidings_testkit::http::{self, Connection};
use tidings_testkit::node::Node;
use tidings_testkit::wait::wait_until;

use super::{HASH, announce, get, get_json, node, request, settings};

#[test]
fn reports_node_and_swarm() {
    let (node, admin) = node(settings());
    announce(&node, 1000, 3, Event::Started, false);
    announce(&node, 2000, 1, Event::None, true);
    announce(&node, 1000, 1, Event::Completed, true);
    announce(&node, 1001, 1, Event::Stopped, false);
    let (status, swarm) = get_json(admin, &format!("/api/v1/swarms/{}", HASH.to_string().to_uppercase()));
    assert_eq!(status, 200);
    assert_eq!(swarm["info_hash"], HASH.to_string());
    let ipv4 = &swarm["ipv4"];
    for (key, value) in [("seeders", 2), ("leechers", 1), ("partial_seeds", 0), ("completed", 1), ("stopped", 1)] {
        assert_eq!(ipv4[key], value, "{key}: {swarm:#}");
    }
    assert!(ipv4["max_age_seconds"].is_u64() && ipv4["min_age_seconds"].is_u64());
    assert!(swarm["ipv6"]["max_age_seconds"].is_null());
    assert!(swarm["partition"].as_u64().unwrap() < 256 && swarm["owner"].as_u64().unwrap() < 2);
    assert!(!swarm.to_string().contains("198.51"), "no addresses");

    wait_until("the owners publish their totals", || {
        get_json(admin, "/api/v1/node").1["peers"]["ipv4"]["seeders"] == 2
    });
    let (status, report) = get_json(admin, "/api/v1/node");
    assert_eq!(status, 200);
    assert_eq!((&report["id"], &report["region"], &report["threads"]), (&"test-1".into(), &"local".into(), &1.into()));
    assert_eq!(report["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(report["addresses"]["udp"][0], node.addrs().udp[0].to_string());
    assert_eq!(report["peers"]["ipv4"]["seeders"], 2, "{report:#}");
    assert_eq!(report["owners"].as_array().unwrap().len(), 2);
    let swarms: u64 =
        report["owners"].as_array().unwrap().iter().map(|owner| owner["swarms"]["ipv4"].as_u64().unwrap()).sum();
    assert_eq!((swarms, &report["swarms"]["ipv4"]), (1, &1.into()));
    assert_eq!(report["limits"]["max_in_flight_per_owner"], 16384);
    assert!(report["memory"]["resident_bytes"].as_u64().unwrap() > 1 << 20);

    assert_eq!(get_json(admin, &format!("/api/v1/swarms/{}", InfoHash([1; 20]))).0, 404);
    for bad in ["zz", "0123", &"g".repeat(40), &"0".repeat(41), "%00"] {
        let (status, problem) = get_json(admin, &format!("/api/v1/swarms/{bad}"));
        assert_eq!((status, &problem["detail"]), (400, &tidings_protocol::InfoHashError.to_string().into()), "{bad}");
    }
    for unrouted in ["", "../node"] {
        assert_eq!(get_json(admin, &format!("/api/v1/swarms/{unrouted}")).0, 404, "{unrouted}");
    }
}

#[test]
fn handles_unknown_paths_and_methods() {
    let (_node, admin) = node(settings());
    for path in ["/console/unknown", "/metrics/", "/api", "/announce?info_hash=x"] {
        let (status, body) = get(admin, path);
        assert_eq!(status, 404);
        assert_eq!(body, "not found; see /console/ or /api/v1/openapi.json\n");
    }
    for (path, allowed) in [
        ("/healthz", "get,head"),
        ("/console/", "get,head"),
        ("/api/v1/node", "get,head"),
        ("/api/v1/leave", "post"),
        ("/api/v1/acl/denied-torrents", "get,head,post"),
    ] {
        let (status, head, _) = request(admin, &format!("DELETE {path}"));
        let allow = head.lines().find_map(|line| line.strip_prefix("allow: "));
        assert_eq!((status, allow), (405, Some(allowed)), "{path}");
    }
    let (status, head, body) = request(admin, "HEAD /healthz");
    assert!(status == 200 && body.is_empty() && head.contains("content-length: 3"), "{head}");
    // Load balancers use OPTIONS for health checks, some without a path.
    for path in ["/healthz", "/readyz", "/", "*"] {
        assert_eq!(request(admin, &format!("OPTIONS {path}")).0, 200, "{path}");
    }
    assert_eq!(get(admin, "/healthz?verbose=1").0, 200);
    assert_eq!(request(admin, &format!("GET /{}", "x".repeat(20_000))).0 / 100, 4);
}

#[test]
fn rejects_cross_site_and_rebound_requests() {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = settings();
    settings.admin.token_file = Some(dir.path().join("token"));
    let (node, admin) = node(settings);
    let send = |line: &str, headers: &str| {
        let mut connection = Connection::open(admin);
        connection.send(format!("{line} HTTP/1.1\r\n{headers}\r\n"));
        http::Reply::parse(&connection.rest()).unwrap().status
    };
    let form = "Origin: https://evil.example\r\nContent-Type: text/plain\r\nContent-Length: 0\r\n";
    let leave = "POST /api/v1/leave";
    for (line, headers, status) in [
        // A cross-site form, DNS rebinding, and clients without the token.
        (leave, format!("Host: 127.0.0.1:7070\r\n{form}"), 403),
        (leave, format!("Host: evil.example\r\n{form}"), 421),
        (leave, "Host: evil.example\r\nContent-Length: 0\r\n".into(), 421),
        (leave, "Host: 127.0.0.1:7070\r\nContent-Length: 0\r\n".into(), 401),
        (leave, "Content-Length: 0\r\n".into(), 401),
        (leave, "Host: a\r\nAuthorization: Bearer 0000000000000000\r\n".into(), 401),
        ("GET /api/v1/leave", "Host: a\r\n".into(), 405),
        ("GET /metrics", "Host: evil.example\r\n".into(), 421),
        ("GET /api/v1/node", "Host: localhost\r\nSec-Fetch-Site: cross-site\r\n".into(), 403),
        // Prometheus, a load balancer and an operator.
        ("GET /metrics", "Host: eu-1:8080\r\n".into(), 200),
        ("GET /metrics", format!("Host: {admin}\r\n"), 200),
        ("HEAD /healthz", "Host: tracker.example.org\r\n".into(), 200),
        ("GET /api/v1/node", "Host: localhost:7070\r\n".into(), 200),
    ] {
        assert_eq!(send(line, &headers), status, "{line} {headers}");
    }
    let leaving = async { tokio::time::timeout(Duration::from_millis(50), node.may_leave()).await };
    assert!(node.runtime.block_on(leaving).is_err(), "a rejected request triggered a leave");

    let token = std::fs::read_to_string(dir.path().join("token")).unwrap();
    assert_eq!(send(leave, &format!("Host: {admin}\r\nAuthorization: Bearer {}\r\n", token.trim())), 200);
    node.runtime.block_on(node.may_leave());
}

#[test]
fn node_without_token_rejects_leave() {
    let (_node, admin) = node(settings());
    let (status, _, body) = request(admin, "POST /api/v1/leave");
    assert!(status == 403 && body.contains("admin.token_file"), "{status} {body}");
}

#[test]
fn occupied_port_fails_startup_unless_disabled() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut settings = settings();
    settings.node.startup_timeout = Duration::from_secs(0);
    settings.admin.listen = Some(taken.local_addr().unwrap());
    let error = Node::try_start(settings.clone()).err().unwrap();
    assert!(matches!(*error, StartError::Bind(_)) && !error.is_config_error());
    let text = error.to_string();
    assert!(text.contains("the port is in use") && text.contains("admin.listen"), "{text}");
    settings.admin.listen = None;
    assert_eq!(Node::start(settings).addrs().admin, None);
}
