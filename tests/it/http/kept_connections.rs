//! Connections that their clients leave open, as Transmission does.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use tidings_testkit::http::Connection;
use tidings_testkit::node::{Node, local_settings};
use tidings_testkit::udp_client::leecher;

/// Returns an address in a prefix of its own.
fn source(number: u32) -> Ipv4Addr {
    Ipv4Addr::from(0x7f01_0001 + (number << 8))
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the client measures real time")]
fn connection_stays_for_as_long_as_its_last_reply_says() {
    let node = Node::start(local_settings(1));
    let target = leecher(6881).target();
    let announce = |connection: &mut Connection| connection.get(&target).header("keep-alive").map(str::to_owned);
    let mut single = Connection::from_address(source(0), node.http());
    let mut serial = Connection::from_address(source(1), node.http());
    assert_eq!(announce(&mut single).unwrap(), "timeout=2");
    let replied = Instant::now();
    assert_eq!([announce(&mut serial).unwrap(), announce(&mut serial).unwrap()], ["timeout=2", "timeout=60"]);
    // A seedbox whose announces are too far apart for its first connection.
    let mut returning = Connection::from_address(source(0), node.http());
    assert_eq!(announce(&mut returning).unwrap(), "timeout=60");

    single.wait_closed();
    assert!((Duration::from_secs(2)..Duration::from_secs(30)).contains(&replied.elapsed()), "{:?}", replied.elapsed());
    std::thread::sleep(Duration::from_millis(600));
    assert!(serial.get(&target).is_served() && returning.get(&target).is_served());
}

#[test]
fn idle_connections_make_room_for_newcomers() {
    let mut settings = local_settings(1);
    settings.limits.max_connection_memory = 1 << 20;
    let node = Node::start(settings);
    // These requests are longer than those before them, so each newcomer is the largest connection.
    let padding = |number| format!("X-Forwarded-Host: {}\r\n", "a".repeat(number as usize * 50));
    let mut kept = Vec::new();
    for number in 0..100 {
        let mut connection = Connection::from_address(source(number), node.http());
        for _ in 0..2 {
            assert!(connection.get_with(&leecher(6881).target(), &padding(number)).is_served(), "{number}");
        }
        kept.push(connection);
    }
    kept[0].wait_closed();
}
