//! What strangers send to a public tracker, and what its operator can do about it.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::cluster::{Cluster, elements};
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, CONNECT, CONNECT_MAGIC, Client, head, leecher};
use tidings_testkit::wait::wait_until;

fn start(settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(Network::loopback(), settings);
    cluster.launch("eu-1", &["cluster.seeds=[]".to_owned()]);
    cluster.wait_ready();
    cluster
}

#[test]
#[ignore = "slow"]
fn burst_of_connects_is_no_failure() {
    let mut cluster = start(&[]);
    let stranger = Client::new(cluster.announce("eu-1"));
    // More than the largest receive buffer holds. The pause stands for a sender that is faster than the node.
    let connect = [head(CONNECT_MAGIC, CONNECT, 1), vec![0; 1400]].concat();
    cluster.signal("eu-1", Signal::STOP);
    for _ in 0..12_000 {
        stranger.socket.send(&connect).unwrap();
    }
    cluster.signal("eu-1", Signal::CONT);
    let count = |reason| cluster.metrics("eu-1").sum("tidings_requests_total", &[reason]);
    sleep(Duration::from_secs(3));
    assert_eq!(count("receive_queue_full"), 0.0);
    assert!(count("flood_dropped") > 0.0);
    assert!(!cluster.has_condition("eu-1", "requests_failing"));
}

#[test]
#[ignore = "slow"]
fn heaviest_sender_can_be_found_and_blocked() {
    let cluster = start(&["rate_limit.exempt_networks=[]"]);
    let heavy = Ipv4Addr::new(127, 9, 9, 9);
    let announce = |source: Ipv4Addr| http::get_from(source.into(), cluster.announce("eu-1"), &leecher(6881).target());
    for number in 0..1000 {
        assert!(
            announce(if number % 4 == 0 { Ipv4Addr::new(127, 8, (number / 4) as u8, 1) } else { heavy }).is_served()
        );
    }
    let busiest = cluster.json("eu-1", "status --clients");
    assert_eq!(elements(&busiest).next().unwrap()["network"], "127.9.9.9/32");
    let without_token = http::get(cluster.admin("eu-1"), "/api/v1/clients/addresses");
    assert_eq!(without_token.status, 401);
    assert!(!without_token.text().contains("127.9.9.9"));
    cluster.try_run("eu-1", "acl add blocked-networks 127.9.9.9/32", "").unwrap();
    wait_until("it is blocked", || !announce(heavy).is_served());
    assert!(
        !cluster.log("eu-1").contains("127.9.9.9") && !cluster.get("eu-1", "/metrics").unwrap().contains("127.9.9.9")
    );
}

#[test]
#[ignore = "slow"]
fn denied_torrent_returns_after_hours_and_an_unlisted_one_after_minutes() {
    let cluster = start(&["acl.mode=allow"]);
    cluster.try_run("eu-1", &format!("acl add denied-torrents {}", "dd".repeat(20)), "").unwrap();
    let interval = |byte| {
        http::get(cluster.announce("eu-1"), &Announce { info_hash: [byte; 20], ..leecher(6881) }.target())
            .int("interval")
    };
    assert!((6 * 3600..9 * 3600).contains(&interval(0xdd)));
    assert!((300..600).contains(&interval(0xee)));
}
