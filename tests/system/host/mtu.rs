//! Paths that take only small packets: a client, a router and a tracker, each in a network namespace.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_testkit::namespace;
use tidings_testkit::routed_path::RoutedPath;
use tidings_testkit::skipped::skipped;
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::wait_until;

use super::{Started, answers, connected};

const PEERS: u16 = 200;
/// Replies that have to arrive, each at the first attempt.
const REPLIES: u32 = 6;

/// Announces many peers, and returns the sizes of the replies that list them.
fn replies(path: &RoutedPath, addr: &str, settings: &[&str]) -> Vec<usize> {
    let tracker = Started::in_namespace(&path.tracker, &[&["ops.listen=off"], settings].concat());
    let addr: SocketAddr = addr.parse().unwrap();
    wait_until("the tracker answers", || {
        assert!(tracker.is_alive(), "{}", tracker.log());
        path.client.enter(|| answers(addr))
    });
    path.client.enter(|| {
        let mut client = Client { socket: connected(addr).unwrap(), id: 0 };
        client.socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        client.connect();
        for port in 1..=PEERS {
            client.announce(&Announce { num_want: 0, ..leecher(port) });
        }
        let mut sizes = Vec::new();
        for number in 0..REPLIES {
            let announce = Announce { num_want: PEERS.into(), ..leecher(PEERS + 1) };
            client.socket.send(&announce.bytes(client.id, number)).unwrap();
            sizes.extend(client.socket.recv(&mut [0; 65_536]).ok());
        }
        sizes
    })
}

#[test]
fn trap_15_replies_arrive_over_paths_with_a_small_mtu() {
    if let Some(missing) = namespace::missing() {
        return skipped("trap_15_replies_arrive_over_paths_with_a_small_mtu", &missing);
    }
    let all = |size| vec![size; REPLIES as usize];
    let tunnel = RoutedPath::new("1200");
    assert_eq!(replies(&tunnel, "10.9.2.2:6969", &[]), all(20 + 6 * 200));
    let ipv6 = RoutedPath::new("1280");
    assert_eq!(replies(&ipv6, "[fd09:2::2]:6969", &[]), all(20 + 18 * 67));
    assert_eq!(replies(&ipv6, "[fd09:2::2]:6969", &["limits.udp_reply_bytes=4096"]), all(20 + 18 * 200));
    assert_eq!(replies(&ipv6, "10.9.2.2:6969", &["limits.udp_reply_bytes=4096"]), all(20 + 6 * 200));
}
