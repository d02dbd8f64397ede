//! With the default per-host limits, one client cannot exhaust a node's peer capacity.

use std::net::SocketAddr;

use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, Client, leecher};

const ATTACKER: [u8; 4] = [127, 77, 0, 1];

#[test]
#[ignore = "slow"]
fn one_host_cannot_fill_the_store() {
    let tracker = TrackerProcess::start(&["announce.threads=1", "limits.max_peers=2000"].map(String::from));
    let attacker = Client::from_address(tracker.udp[0], ATTACKER);
    for port in 1001..=3100 {
        attacker.announce(&Announce { info_hash: [(port % 50) as u8; 20], num_want: 0, ..leecher(port) });
    }
    let good = Client::new(tracker.udp[0]);
    good.announce(&Announce { left: 0, ..leecher(1001) });
    let seeder = SocketAddr::new(tracker.udp[0].ip(), 1001);
    assert_eq!(good.announce(&leecher(2)).peers, [seeder], "another host's seeder was rejected");
}
