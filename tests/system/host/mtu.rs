//! Small path MTUs, with client, router and tracker in separate network namespaces.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_testkit::route::Route;
use tidings_testkit::routed_path::RoutedPath;
use tidings_testkit::udp_client::{Announce, Client, leecher};

use super::{responds, serve_in};

const PEERS: u16 = 200;
/// Number of replies that must arrive without a retry.
const REPLIES: u32 = 6;

/// Announces many peers, and returns the sizes of the replies that list them.
fn replies(path: &RoutedPath, addr: &str, settings: &[&str]) -> Vec<usize> {
    let tracker = serve_in(&path.tracker, &[&["admin.listen=off"], settings].concat());
    let addr: SocketAddr = addr.parse().unwrap();
    tracker.wait_until("the tracker responds", || path.client.enter(|| responds(addr)));
    path.client.enter(|| {
        let client = Client::over(Route::to(addr).timeout(Duration::from_secs(20))).unwrap();
        for port in 1..=PEERS {
            client.announce(&Announce { num_want: 0, ..leecher(1000 + port) });
        }
        let mut sizes = Vec::new();
        for number in 0..REPLIES {
            let announce = Announce { num_want: PEERS.into(), ..leecher(6881) };
            client.socket.send(&announce.bytes(client.id, number)).unwrap();
            sizes.extend(client.socket.recv(&mut [0; 65_536]).ok());
        }
        sizes
    })
}

#[test]
#[ignore = "needs root, ip"]
fn trap_15_replies_survive_small_mtu() {
    let all = |size| vec![size; REPLIES as usize];
    let tunnel = RoutedPath::new("1200");
    assert_eq!(replies(&tunnel, "10.9.2.2:6969", &[]), all(20 + 6 * 200));
    let ipv6 = RoutedPath::new("1280");
    assert_eq!(replies(&ipv6, "[fd09:2::2]:6969", &[]), all(20 + 18 * 67));
    assert_eq!(replies(&ipv6, "[fd09:2::2]:6969", &["limits.max_udp_reply_size=4KiB"]), all(20 + 18 * 200));
    assert_eq!(replies(&ipv6, "10.9.2.2:6969", &["limits.max_udp_reply_size=4KiB"]), all(20 + 6 * 200));
}
