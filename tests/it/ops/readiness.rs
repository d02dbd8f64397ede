//! Health and readiness.

use std::net::SocketAddr;

use serde_json::Value;
use tidings_common::config::AccessMode;
use tidings_testkit::http;
use tidings_testkit::wait::eventually;
use tokio::net::TcpStream;

use super::{HASH, Hang, get, get_json, node, scrape, settings};

/// The report of a node once it is ready. On a busy machine, an address may not answer in time at first.
async fn ready(ops: SocketAddr) -> Value {
    let mut report = Value::Null;
    eventually("the node is ready", async || {
        let (status, latest) = get_json(ops, "/readyz").await;
        if status != 200 {
            println!("{latest:#}");
        }
        report = latest;
        status == 200
    })
    .await;
    report
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_alive_and_ready_at_every_address() {
    let (node, ops) = node(settings()).await;
    assert_eq!(get(ops, "/healthz").await, (200, "ok\n".into()));
    let report = ready(ops).await;
    assert_eq!(report["ready"], true, "{report:#}");
    let targets: Vec<_> = report["checks"].as_array().unwrap().iter().map(|check| check["target"].clone()).collect();
    let (udp, http) = (&node.addrs().udp, &node.addrs().http);
    let expected = [
        format!("udp://127.0.0.1:{}", udp[0].port()),
        format!("udp://[::1]:{}", udp[1].port()),
        format!("http://127.0.0.1:{}", http[0].port()),
        format!("http://[::1]:{}", http[1].port()),
        "owner 0".into(),
        "owner 1".into(),
    ];
    assert_eq!(targets, expected);
    node.stop().await;
    assert!(TcpStream::connect(ops).await.is_err(), "the endpoints ended with the node");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frequent_readiness_checks_cost_nothing_and_leave_no_peers() {
    let (node, ops) = node(settings()).await;
    let began = tokio::time::Instant::now();
    for _ in 0..50 {
        ready(ops).await;
    }
    // Owners publish their totals every tick.
    eventually("both probes have stopped", async || {
        let metrics = scrape(ops).await;
        let peers = ["leecher", "seeder", "partial_seed"]
            .map(|role| format!("tidings_peers{{family=\"ipv4\",role=\"{role}\"}}"));
        peers.iter().all(|peers| metrics[peers] == 0.0) && metrics[r#"tidings_tombstones{family="ipv4"}"#] == 1.0
    })
    .await;
    let metrics = scrape(ops).await;
    let announces = metrics[r#"tidings_requests_total{transport="udp",family="ipv4",action="announce",outcome="ok"}"#];
    // At most a start and a stop for each second.
    let most = 2.0 * (began.elapsed().as_secs_f64() + 2.0);
    assert!((2.0..=most).contains(&announces), "{announces}");
    assert_eq!(metrics[r#"tidings_swarms{family="ipv4"}"#], 1.0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_ready_whatever_its_access_list_and_proxies() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("list");
    std::fs::write(&path, format!("{HASH}\n")).unwrap();
    let mut settings = settings();
    settings.access_list.mode = AccessMode::Allow;
    settings.access_list.path = Some(path);
    settings.announce.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap(), "::1/128".parse().unwrap()];
    let (listed, ops) = node(settings.clone()).await;
    ready(ops).await;
    listed.stop().await;
    settings.access_list.mode = AccessMode::Off;
    for (header, protocol) in [("x-forwarded-for", false), ("Forwarded", false), ("x-forwarded-for", true)] {
        settings.announce.proxy_header = header.into();
        settings.announce.proxy_protocol = protocol;
        let (proxied, ops) = node(settings.clone()).await;
        println!("{header}, {protocol}");
        ready(ops).await;
        proxied.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_hangs_is_alive_but_not_ready_and_returns_its_metrics() {
    let (node, ops) = node(settings()).await;
    let hang = Hang::start(&node).await;
    let (status, report) = get_json(ops, "/readyz").await;
    assert_eq!(status, 503, "{report:#}");
    for check in report["checks"].as_array().unwrap() {
        assert_eq!(check["ok"], false, "all of them need the thread that hangs: {report:#}");
        assert!(check["error"].is_string(), "{report:#}");
    }
    assert_eq!(get(ops, "/healthz").await.0, 200);
    assert!(scrape(ops).await[r#"tidings_owner_in_flight{owner="0"}"#] >= 1.0);
    assert_eq!(get_json(ops, "/api/v1/node").await.0, 200);
    assert_eq!(get_json(ops, &format!("/api/v1/swarms/{HASH}")).await.0, 503);
    drop(hang);
    eventually("the node is ready again", async || get(ops, "/readyz").await.0 == 200).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_is_neither_healthy_nor_ready() {
    let (node, ops) = node(settings()).await;
    // The owners cannot stop while one of them hangs.
    let hang = Hang::start(&node).await;
    let stopping = tokio::spawn(node.stop());
    eventually("the stop has begun", async || get(ops, "/healthz").await == (503, "stopping\n".into())).await;
    let (status, report) = get_json(ops, "/readyz").await;
    assert_eq!((status, &report["checks"][0]["error"]), (503, &Value::from("the node is stopping")));
    drop(hang);
    stopping.await.unwrap();
    assert!(TcpStream::connect(ops).await.is_err());
}

/// A host that invents peers and swarms as fast as it can, and then many such hosts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_host_cannot_fill_a_node_and_a_full_node_says_so() {
    let mut settings = settings();
    (settings.limits.peers, settings.limits.peers_per_host) = (300, 100);
    settings.announce.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let (node, ops) = node(settings).await;
    let addr = node.addrs().http[0];
    let announce = |host: u16, swarm: u16| {
        let hash: String = format!("{swarm:020}");
        // The third looks for seeders.
        let left = u8::from(host == 3);
        let target = format!("/announce?info_hash={hash}&peer_id=-GO0000-aaaaaaaaaaaa&port=1&left={left}&compact=1");
        let reply = tokio::task::block_in_place(|| {
            http::get_with(addr, &target, &format!("x-forwarded-for: 198.51.100.{host}\r\n"))
        });
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply
    };
    (0..150).for_each(|swarm| _ = announce(1, swarm));
    let stored = async |of: &str| scrape(ops).await[of];
    let seeders = r#"tidings_peers{family="ipv4",role="seeder"}"#;
    eventually("the host has its share", async || stored(seeders).await >= 100.0).await;
    // All its announces have been answered, so it gets no more than that.
    assert_eq!(stored(seeders).await, 100.0);
    assert_eq!(ready(ops).await["limits_reached"], serde_json::json!([]));
    // A real seeder gets in, and is found.
    announce(2, 9_999);
    assert!(announce(3, 9_999).contains(&[198, 51, 100, 2, 0, 1]));

    for host in 4..7 {
        (0..100).for_each(|swarm| _ = announce(host, swarm));
    }
    let limit = r#"tidings_limit_reached{limit="peers"}"#;
    eventually("the node is full", async || stored(limit).await == 1.0).await;
    // A report is served again for a second.
    eventually("readiness shows it", async || {
        let (status, report) = get_json(ops, "/readyz").await;
        status == 200 && report["limits_reached"] == serde_json::json!(["peers"])
    })
    .await;
    let (_, nodes) = get_json(ops, "/api/v1/nodes").await;
    assert_eq!(nodes["warnings"][0]["kind"], "full", "{nodes:#}");
    let (_, status) = get_json(ops, "/api/v1/cluster").await;
    assert_eq!(status["limits_reached"], serde_json::json!(["peers"]), "{status:#}");
    let metrics = scrape(ops).await;
    let refused = |name: &str| [0, 1].iter().map(|owner| metrics[&format!("{name}{{owner=\"{owner}\"}}")]).sum::<f64>();
    assert_eq!(refused("tidings_host_peers_refused_total"), 50.0);
    assert!(refused("tidings_peers_refused_total") >= 100.0);
    assert_eq!(metrics[r#"tidings_limit_reached{limit="swarms"}"#], 0.0);
    assert!(announce(3, 9_999).contains(&[198, 51, 100, 2, 0, 1]), "known peers go on");
    node.stop().await;
}
