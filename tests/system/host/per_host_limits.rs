//! With the default per-host limits, one client cannot exhaust a node's peer capacity or memory.

use std::io::{Read, Write};
use std::net::SocketAddr;

use tidings_testkit::http;
use tidings_testkit::load::Load;
use tidings_testkit::route::Route;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, Client, leecher};

const ATTACKER: [u8; 4] = [127, 77, 0, 1];

fn start(setting: &str) -> TrackerProcess {
    TrackerProcess::start(&["announce.threads=1", setting].map(String::from))
}

#[test]
#[ignore = "slow"]
fn one_host_cannot_fill_the_store() {
    let tracker = start("limits.max_peers=2000");
    let attacker = Client::from_address(tracker.udp[0], ATTACKER);
    for port in 1..=2_100 {
        attacker.announce(&Announce { info_hash: [(port % 50) as u8; 20], num_want: 0, ..leecher(port) });
    }
    let good = Client::new(tracker.udp[0]);
    good.announce(&Announce { left: 0, ..leecher(1) });
    let seeder = SocketAddr::new(tracker.udp[0].ip(), 1);
    assert_eq!(good.announce(&leecher(2)).peers, [seeder], "another host's seeder was rejected");
}

#[test]
#[ignore = "slow"]
fn unread_full_scrapes_use_bounded_memory() {
    let tracker = start("announce.full_scrape=true");
    // Each swarm list takes 2 MB, and the response does not fit in the socket buffers.
    Load::udp(None, tracker.udp[0], "--fill --duration 0s --swarms 100000 --peers 100000").expect_success();
    let (before, _) = tracker.memory();

    let mut unread = Vec::new();
    let mut begun = 0;
    for _ in 0..100 {
        let mut stream = Route::to(tracker.http[0]).source(ATTACKER).slow_reader().unwrap();
        // The node may have closed it already.
        let _ = stream.write_all(http::request("/scrape", "connection: close\r\n").as_bytes());
        // Receiving 1 KiB proves that the list was allocated; a rejection is shorter.
        begun += u32::from(stream.read_exact(&mut [0; 1024]).is_ok());
        unread.push(stream);
    }
    let grown = tracker.memory().1.saturating_sub(before) >> 20;
    println!("{begun} unread full scrapes take {grown} MiB");
    assert!(begun > 0, "all full scrapes were rejected");
    assert!(grown <= 64, "memory grew by {grown} MiB");
}
