//! Health and readiness.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;
use tidings_testkit::http::{self, Connection};
use tidings_testkit::wait::wait_until;

use super::{HASH, Hang, get, get_json, node, scrape, settings};

/// Asserts that the node is ready, and returns the report.
fn ready(admin: SocketAddr) -> Value {
    let (status, report) = get_json(admin, "/readyz");
    assert_eq!(status, 200, "{report:#}");
    report
}

#[test]
fn only_demotion_can_be_excluded() {
    let (_node, admin) = node(settings());
    for (check, status) in [("demoted", 200), ("loading", 400), ("", 400)] {
        assert_eq!(get(admin, &format!("/readyz?exclude={check}")).0, status, "{check}");
    }
}

#[test]
fn stopping_node_serves_for_the_shutdown_delay() {
    let mut settings = settings();
    settings.node.shutdown_delay = Duration::from_hours(1);
    let (mut node, admin) = node(settings);
    let tracker = node.http();
    let stopping = node.begin_stop();
    wait_until("the node is not ready", || get(admin, "/readyz").0 == 503);
    // Without the delay, the listener would be closed by then.
    std::thread::sleep(Duration::from_millis(500));
    assert!(http::announce(tracker, &[7; 20], 1001, "").contains(b"5:peers"));
    assert!(!stopping.is_finished());
    // Dropping the node ends its threads.
    stopping.abort();
    assert!(node.runtime.block_on(stopping).unwrap_err().is_cancelled());
}

#[test]
fn readiness_checks_every_listener_and_owner() {
    let (mut node, admin) = node(settings());
    assert_eq!(get(admin, "/healthz"), (200, "ok\n".into()));
    let report = ready(admin);
    assert_eq!(report["ready"], true, "{report:#}");
    let targets: Vec<_> = report["checks"].as_array().unwrap().iter().map(|check| check["target"].clone()).collect();
    let udp = &node.addrs().udp;
    let http = &node.addrs().http;
    let expected = [
        format!("udp://127.0.0.1:{}", udp[0].port()),
        format!("udp://[::1]:{}", udp[1].port()),
        format!("http://127.0.0.1:{}", http[0].port()),
        format!("http://[::1]:{}", http[1].port()),
        "owner 0".into(),
        "owner 1".into(),
    ];
    assert_eq!(targets, expected);
    // The runtime stays, because its end would hide a task that the node has left running.
    let stopping = node.begin_stop();
    node.runtime.block_on(stopping).unwrap();
    assert!(TcpStream::connect(admin).is_err(), "the admin listener is still open");
}

#[test]
fn probes_are_cached_and_leave_no_peers() {
    let (_node, admin) = node(settings());
    let start = tokio::time::Instant::now();
    for _ in 0..50 {
        ready(admin);
    }
    // Owners publish their totals every tick.
    wait_until("both probes have stopped", || {
        let metrics = scrape(admin);
        let peers = ["leecher", "seeder", "partial_seed"]
            .map(|role| format!("tidings_peers{{family=\"ipv4\",role=\"{role}\"}}"));
        peers.iter().all(|peers| metrics[peers] == 0.0) && metrics[r#"tidings_tombstones{family="ipv4"}"#] == 1.0
    });
    let metrics = scrape(admin);
    let announces =
        metrics[r#"tidings_requests_total{transport="udp",family="ipv4",action="other",outcome="ok",reason="served"}"#];
    // At most one `started` and one `stopped` per second.
    let max = 2.0 * (start.elapsed().as_secs_f64() + 2.0);
    assert!((2.0..=max).contains(&announces), "{announces}");
    assert_eq!(metrics[r#"tidings_swarms{family="ipv4"}"#], 1.0);
}

#[test]
fn ready_with_allowlist_and_proxies() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("list");
    std::fs::write(&path, format!("{HASH}\n")).unwrap();
    let mut settings = settings();
    settings.set("acl.mode", "allow").unwrap();
    settings.acl.torrents_file = Some(path);
    settings.announce.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap(), "::1/128".parse().unwrap()];
    let (listed, admin) = node(settings.clone());
    ready(admin);
    listed.stop();
    settings.set("acl.mode", "off").unwrap();
    for (header, protocol) in [("x-forwarded-for", false), ("Forwarded", false), ("x-forwarded-for", true)] {
        settings.announce.proxy_header = header.into();
        settings.announce.proxy_protocol = protocol;
        let (_proxied, admin) = node(settings.clone());
        println!("{header}, {protocol}");
        ready(admin);
    }
}

#[test]
fn hung_node_is_live_but_unready() {
    let (node, admin) = node(settings());
    let hang = Hang::start(&node);
    let (status, report) = get_json(admin, "/readyz");
    assert_eq!(status, 503, "{report:#}");
    assert_eq!(get(admin, "/readyz?exclude=demoted").0, 503);
    for check in report["checks"].as_array().unwrap() {
        assert_eq!(check["ok"], false, "every check depends on the hung thread: {report:#}");
        assert!(check["error"].is_string(), "{report:#}");
    }
    assert_eq!(get(admin, "/healthz").0, 200);
    assert!(scrape(admin)[r#"tidings_owner_requests_in_flight{owner="0"}"#] >= 1.0);
    assert_eq!(get_json(admin, "/api/v1/node").0, 200);
    assert_eq!(get_json(admin, &format!("/api/v1/swarms/{HASH}")).0, 503);
    let conditions = || get_json(admin, "/api/v1/cluster").1["conditions"].to_string();
    wait_until("the thread is blamed", || conditions().contains("thread_stalled"));
    drop(hang);
    wait_until("the node is ready again", || get(admin, "/readyz").0 == 200);
}

#[test]
fn stopping_node_fails_health_checks() {
    let (mut node, admin) = node(settings());
    // The owners cannot stop while one of them hangs.
    let hang = Hang::start(&node);
    let stopping = node.begin_stop();
    wait_until("the stop has begun", || get(admin, "/healthz") == (503, "stopping\n".into()));
    let (status, report) = get_json(admin, "/readyz");
    assert_eq!((status, &report["checks"][0]["error"]), (503, &Value::from("the node is stopping")));
    drop(hang);
    node.runtime.block_on(stopping).unwrap();
    assert!(TcpStream::connect(admin).is_err());
}

#[test]
fn health_checks_answer_beside_idle_connections() {
    let (_node, admin) = node(settings());
    let _idle: Vec<_> = (0..300).map(|_| TcpStream::connect(admin).unwrap()).collect();
    for path in ["/healthz", "/readyz"].repeat(3) {
        assert_eq!(get(admin, path).0, 200, "{path}");
    }
}

#[test]
fn proxy_header_is_accepted_but_earns_no_trust() {
    let (_node, admin) = node(settings());
    let local_v2 = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
    for header in [&b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n"[..], b"PROXY UNKNOWN\r\n", local_v2] {
        for (path, status) in [("/healthz", "200"), ("/readyz", "200"), ("/metrics", "403")] {
            let mut connection = Connection::open(admin);
            connection.send([header, format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()].concat());
            let response = String::from_utf8(connection.rest()).unwrap();
            assert_eq!(response.split(' ').nth(1), Some(status), "{}: {response}", header.escape_ascii());
        }
    }
}

/// One host floods the node with peers up to the per-host limit, then many hosts fill it.
#[test]
fn peer_limits_are_enforced_and_reported() {
    let mut settings = settings();
    (settings.limits.max_peers, settings.limits.max_peers_per_host) = (300, 100);
    settings.announce.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let (node, admin) = node(settings);
    let addr = node.http();
    let announce = |host: u16, swarm: u16| {
        let hash: String = format!("{swarm:020}");
        // Host 3 is a leecher, so that it receives seeders.
        let left = u8::from(host == 3);
        // Each has a prefix of its own.
        let client = std::net::Ipv4Addr::from_bits(0xC612_0001 + (u32::from(host) << 8));
        let target = format!("/announce?info_hash={hash}&peer_id=-GO0000-aaaaaaaaaaaa&port=1001&left={left}&compact=1");
        let reply = http::get_with(addr, &target, &format!("x-forwarded-for: {client}\r\n"));
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply
    };
    for swarm in 0..150 {
        announce(1, swarm);
    }
    let stored = |of: &str| scrape(admin)[of];
    let seeders = r#"tidings_peers{family="ipv4",role="seeder"}"#;
    wait_until("the host reaches its limit", || stored(seeders) >= 100.0);
    // All announces have completed, so the count is final.
    assert_eq!(stored(seeders), 100.0);
    assert_eq!(ready(admin)["conditions"], serde_json::json!([]));
    // Another host's seeder is still stored and returned.
    announce(2, 9_999);
    assert!(announce(3, 9_999).contains(&[198, 18, 2, 1, 0x03, 0xe9]));

    for host in 4..304 {
        announce(host, host % 100);
    }
    let limit = r#"tidings_limit_reached{limit="peers"}"#;
    wait_until("the node is full", || stored(limit) == 1.0);
    // Readiness reports are cached for a second.
    wait_until("readiness shows it", || {
        let (status, report) = get_json(admin, "/readyz");
        status == 200 && report["conditions"] == serde_json::json!(["store_full"])
    });
    let (_, nodes) = get_json(admin, "/api/v1/nodes");
    assert_eq!(nodes["conditions"][0]["name"], "store_full", "{nodes:#}");
    let (_, status) = get_json(admin, "/api/v1/cluster");
    assert_eq!(status["conditions"][0]["cause"], "test-1 has reached limits.max_peers, so it stores no new peers");
    let metrics = scrape(admin);
    let rejected =
        |name: &str| [0, 1].iter().map(|owner| metrics[&format!("{name}{{owner=\"{owner}\"}}")]).sum::<f64>();
    assert_eq!(rejected("tidings_host_peers_rejected_total"), 50.0);
    assert!(rejected("tidings_peers_rejected_total") >= 100.0);
    assert_eq!(metrics[r#"tidings_limit_reached{limit="swarms"}"#], 0.0);
    assert!(announce(3, 9_999).contains(&[198, 18, 2, 1, 0x03, 0xe9]), "stored peers are still served");
}
