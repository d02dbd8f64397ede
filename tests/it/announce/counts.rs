//! Every way of asking for the counts of a torrent gives the same answer.

use std::net::SocketAddr;

use tidings_testkit::http;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, Client, STOPPED, leecher};

const HASH: [u8; 20] = [b'c'; 20];

/// Returns the seeders, completions and leechers in the reply.
fn announce(tracker: SocketAddr, port: u16, rest: &str) -> [u32; 3] {
    let reply = http::announce(tracker, &HASH, port, rest);
    ["complete", "downloaded", "incomplete"].map(|key| reply.int(key) as u32)
}

/// Asks in every way, over both families. The announces are the stops of an unknown peer, and change nothing.
#[track_caller]
fn assert_counts(tracker: &TrackerProcess, expected: [u32; 3]) {
    let [seeders, completed, leechers] = expected;
    for (udp, tcp) in tracker.udp.iter().zip(&tracker.http) {
        assert_eq!(announce(*tcp, 9, "&event=stopped"), expected, "HTTP announce at {tcp}");
        assert_eq!(http::scrape(*tcp, &[HASH]), [expected], "HTTP scrape at {tcp}");
        let entry = format!("d8:completei{seeders}e10:downloadedi{completed}e");
        assert!(http::get(*tcp, "/scrape").contains(entry.as_bytes()), "full scrape at {tcp}");
        let client = Client::new(*udp);
        assert_eq!(client.scrape(&[HASH]), [expected], "UDP scrape at {udp}");
        let reply = client.announce(&Announce { info_hash: HASH, event: STOPPED, ..leecher(9) });
        assert_eq!((reply.seeders, reply.leechers), (seeders, leechers), "UDP announce at {udp}");
    }
}

/// If a dual-stack client counts twice, tools remove a torrent that seems to have another seeder
/// (<https://github.com/arvidn/libtorrent/issues/7653>).
#[test]
fn trap_41_dual_stack_client_counts_once_everywhere() {
    let tracker = TrackerProcess::start(&["announce.full_scrape=true".into()]);
    let [v4, v6] = tracker.http[..] else { panic!("{:?}", tracker.http) };
    for (address, port, rest, expected) in [
        (v6, 5000, "&left=0", [1, 0, 0]),
        (v4, 5000, "&left=0", [1, 0, 0]),
        (v6, 5000, "&left=0", [1, 0, 0]),
        (v4, 5001, "", [1, 0, 1]),
        (v6, 5001, "", [1, 0, 1]),
        // Two clients with one family each.
        (v4, 5002, "", [1, 0, 2]),
        (v6, 5003, "", [1, 0, 3]),
        (v4, 5001, "&left=0&event=completed", [2, 1, 3]),
        (v6, 5001, "&left=0&event=completed", [2, 1, 2]),
        (v4, 5000, "&left=0&event=stopped", [2, 1, 2]),
        (v6, 5000, "&left=0&event=stopped", [1, 1, 2]),
    ] {
        assert_eq!(announce(address, port, rest), expected, "{address} {port} {rest}");
        assert_counts(&tracker, expected);
    }
}
