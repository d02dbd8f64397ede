//! What clients and operators rely on, each on one node and across two regions.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;
use tidings_testkit::binary::command;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::process::Run;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::{assert_converges, wait_until};
use tidings_testkit::websocket_client::{Client, SDP, announce, answer, id};

use super::ENABLED;

/// Time for a message that must not arrive to show itself.
pub(super) const QUIET: Duration = Duration::from_millis(300);

/// A standalone node, or one node in each of two regions.
struct Deployment {
    /// On a standalone node, both are the same.
    frontends: [SocketAddr; 2],
    admins: Vec<SocketAddr>,
    /// The arguments with which a command reaches the first node.
    admin_arguments: Vec<String>,
}

impl Deployment {
    /// Sums a metric over all nodes.
    fn metric(&self, name: &str, labels: &[&str]) -> f64 {
        self.admins.iter().map(|admin| Metrics::parse(&http::get(*admin, "/metrics").text()).sum(name, labels)).sum()
    }
}

fn on_one_node_and_across_regions(settings: &[&str], check: impl Fn(&Deployment)) {
    let settings = [&[ENABLED], settings].concat();

    println!("on one node");
    let dir = tempfile::tempdir().unwrap();
    let token_file = dir.path().join("token").display().to_string();
    let mut standalone: Vec<String> = settings.iter().map(ToString::to_string).collect();
    standalone.push(format!("admin.token_file={token_file}"));
    let tracker = TrackerProcess::start(&standalone);
    check(&Deployment {
        frontends: [tracker.http[0]; 2],
        admins: vec![tracker.admin],
        admin_arguments: vec![format!("--admin={}", tracker.admin), format!("--token-file={token_file}")],
    });
    drop(tracker);

    println!("across regions");
    let nodes = ["eu-1", "us-1"];
    let cluster = Cluster::start(&nodes, &settings);
    check(&Deployment {
        frontends: nodes.map(|node| cluster.announce(node)),
        admins: nodes.map(|node| SocketAddr::from((cluster.network.ip(node), 7070))).into(),
        admin_arguments: vec![format!("--config={}", cluster.config(nodes[0]).display())],
    });
}

/// Announces a peer of the torrent `t`, and returns the reply.
#[track_caller]
fn join(client: &mut Client, peer: &str, left: u64, offers: usize) -> Value {
    let reply = client.request(&announce("t", peer, left, offers));
    assert!(reply["interval"].is_u64() && reply.get("failure reason").is_none(), "{reply}");
    reply
}

/// Expects an offer for `peer`, and that its answer reaches `offerer`.
#[track_caller]
fn assert_answers(client: &mut Client, peer: &str, offerer: &mut Client) {
    let offer = client.receive();
    assert_eq!(offer["offer"]["sdp"], SDP, "{offer}");
    client.send(&answer(&offer, peer));
    let relayed = offerer.receive();
    assert!(relayed["answer"]["sdp"] == SDP && relayed["peer_id"] == id(peer), "{relayed}");
}

/// Expects two new sockets to meet.
#[track_caller]
fn assert_meet(torrent: &str, [mut seeder, mut leecher]: [Client; 2]) {
    assert_eq!(seeder.request(&announce(torrent, "seeder", 0, 0))["complete"], 1);
    assert_eq!(leecher.request(&announce(torrent, "leecher", 1, 5))["complete"], 1);
    assert_answers(&mut seeder, "seeder", &mut leecher);
}

#[test]
#[ignore = "slow"]
fn any_path_upgrades() {
    on_one_node_and_across_regions(&[], |deployment| {
        for path in ["/tracker/socket", "/", "/a/b?c", "/scrape"] {
            let upgrade = |frontend| Client::upgrade(TcpStream::connect(frontend).unwrap(), path, &[]).unwrap();
            assert_meet(path, deployment.frontends.map(upgrade));
        }
        assert_eq!(http::get(deployment.frontends[0], "/tracker/socket").status, 404);
    });
}

#[test]
#[ignore = "slow"]
fn only_allowed_origins_upgrade() {
    let origins = r#"announce.webtorrent_origins=["https://example.org", "https://*.example.net"]"#;
    on_one_node_and_across_regions(&[origins], |deployment| {
        let connect = |frontend, origin| Client::connect_with(frontend, &[("origin", origin)]);
        for (torrent, origin) in [("listed", "https://example.org"), ("wildcard", "https://video.example.net")] {
            assert_meet(torrent, deployment.frontends.map(|frontend| connect(frontend, origin).unwrap()));
        }
        assert_meet("without origin", deployment.frontends.map(Client::connect));

        for frontend in deployment.frontends {
            for origin in ["https://example.com", "http://example.org", "https://example.net", "null"] {
                assert_eq!(connect(frontend, origin).err(), Some(403), "{origin}");
            }
        }
        let denied = ["websocket", "outcome=\"refused\"", "reason=\"denied_origin\""];
        assert_converges("refusals", 8.0, || deployment.metric("tidings_requests_total", &denied));
    });
}

#[test]
#[ignore = "slow"]
fn interval_is_independent_of_that_of_other_clients() {
    let cases: [(&[&str], u64, u64); 2] = [
        (&["announce.webtorrent_interval=20s"], 20, 1800),
        (&["announce.interval=5m", "announce.min_interval=1m"], 120, 300),
    ];
    let is_near = |found: u64, expected: u64| found.abs_diff(expected) <= expected / 10;
    for (settings, over_websocket, over_http) in cases {
        on_one_node_and_across_regions(settings, |deployment| {
            for frontend in deployment.frontends {
                let mut client = Client::connect(frontend);
                for _ in 0..20 {
                    let reply = join(&mut client, "p", 1, 0);
                    assert!(is_near(reply["interval"].as_u64().unwrap(), over_websocket), "{reply}");
                }
                let reply = http::announce(frontend, &[1; 20], 6881, "").text();
                let (interval, _) = reply.split_once("8:intervali").unwrap().1.split_once('e').unwrap();
                assert!(is_near(interval.parse().unwrap(), over_http), "{reply}");
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn upgrade_through_an_untrusted_proxy_raises_a_warning() {
    on_one_node_and_across_regions(&[], |deployment| {
        let warnings = || deployment.metric("tidings_announce_warnings_total", &["untrusted_proxy"]);
        assert_meet("direct", deployment.frontends.map(Client::connect));
        assert_eq!(warnings(), 0.0);
        let forwarded = [("x-forwarded-for", "198.18.0.1")];
        let _proxied = deployment.frontends.map(|frontend| Client::connect_with(frontend, &forwarded).unwrap());
        assert_converges("warnings", 2.0, warnings);
    });
}

/// anacrolix/torrent announces once, and then only answers.
#[test]
#[ignore = "slow"]
fn peer_whose_software_is_blocked_leaves_at_its_next_answer() {
    const PEER: &str = "-XX0012-seeder";
    on_one_node_and_across_regions(&[], |deployment| {
        let [mut leecher, mut seeder] = deployment.frontends.map(Client::connect);
        join(&mut seeder, PEER, 0, 1);
        join(&mut leecher, "leecher", 1, 1);
        assert_answers(&mut seeder, PEER, &mut leecher);

        let mut block = command(None);
        block.args(["acl", "add", "blocked-clients", "--reason=a test"]).args(&deployment.admin_arguments);
        block.args(["--", "-XX0012-"]).succeed();
        let mut canary = Client::connect(deployment.frontends[1]);
        wait_until("the seeder's node has the entry", || {
            canary.request(&announce("u", "-XX0012-canary", 0, 0)).get("failure reason").is_some()
        });

        assert_eq!(join(&mut leecher, "leecher", 1, 1)["complete"], 1);
        let offer = seeder.receive();
        seeder.send(&answer(&offer, PEER));
        assert_eq!(leecher.receive_within(QUIET), None, "the answer is relayed");
        wait_until("the seeder has left", || leecher.scrape("t") == [0, 1]);
    });
}
