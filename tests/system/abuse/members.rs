//! In private mode, a member has one budget, whatever the number of addresses.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::cluster::private::passkey;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http::{Connection, text_field};
use tidings_testkit::network::Network;
use tidings_testkit::traffic;
use tidings_testkit::wait::wait_until;

use super::nodes::{frontends, listen};
use super::trial::SMALL_BUDGET;
use super::{REQUESTS_PER_SECOND, connect, get, in_slash_24, in_slash_48, with_public_addresses};
use crate::private::target;

const NODE: &str = "eu-1";
const MEMBER: u32 = 1;
const OTHER_MEMBER: u32 = 2;
/// The default of `rate_limit.burst`.
const BURST_SECONDS: u64 = 3600;
/// Replies wait for the ledger, so a high rate takes many connections.
const CONNECTIONS_PER_ADDRESS: u32 = 12;

struct Tracker {
    cluster: Cluster,
    frontends: [SocketAddr; 2],
}

impl Tracker {
    fn with_burst(torrents: u32, seconds: u64) -> Self {
        let burst = (seconds != BURST_SECONDS).then(|| format!("rate_limit.burst={seconds}s"));
        Self::start(torrents, burst.as_deref().as_slice())
    }

    fn start(torrents: u32, settings: &[&str]) -> Self {
        let network = Network::loopback();
        let frontends = frontends(&network, NODE);
        let cluster = Cluster::private(network, &[NODE], &[settings, &[&listen("http", frontends)]].concat());
        cluster.populate(NODE, OTHER_MEMBER, torrents);
        cluster.wait_for_access(NODE, &passkey(OTHER_MEMBER), torrents);
        Self { cluster, frontends }
    }

    /// Requests the targets numbered `1..=count` from each address, and returns the failure reasons.
    fn failures(&self, sources: &[IpAddr], count: u32, target: impl Fn(u32) -> String + Sync) -> Vec<String> {
        let frontends = self.frontends;
        let run = |(source, first): (IpAddr, u32)| {
            let mut connection = Connection::over(connect(source, &frontends).unwrap());
            let mut failures = Vec::new();
            for number in (first..=count).step_by(CONNECTIONS_PER_ADDRESS as usize) {
                if let Some(failure) = text_field(&get(&mut connection, &target(number)), "failure reason") {
                    failures.push(failure);
                    // The node closes the connection of a client that is over its limit.
                    connection = Connection::over(connect(source, &frontends).unwrap());
                }
            }
            failures
        };
        let firsts = 1..=CONNECTIONS_PER_ADDRESS.min(count);
        traffic::concurrently(firsts.flat_map(|first| sources.iter().map(move |source| (*source, first))), run).concat()
    }

    fn ledger_entries(&self) -> u64 {
        self.cluster.metric(NODE, "tidings_accounting_announces_total", &[]) as u64
    }
}

/// Two addresses of each family. qBittorrent announces once from each.
fn seedbox() -> [IpAddr; 4] {
    [in_slash_24(0), in_slash_24(1), in_slash_48(0), "2001:db8:bad::2".parse().unwrap()]
}

#[track_caller]
fn assert_none(failures: &[String]) {
    assert!(failures.is_empty(), "{} requests failed, the first with: {}", failures.len(), failures[0]);
}

#[test]
#[ignore = "needs root, ip"]
fn banned_member_cannot_fill_the_ledger_with_stops() {
    with_public_addresses(|| {
        let burst_seconds = choose(64, BURST_SECONDS);
        let tracker = Tracker::with_burst(100, burst_seconds);
        tracker.cluster.try_run(NODE, &format!("private user set {MEMBER} --access disabled"), "").unwrap();
        wait_until("the ban applies", || tracker.cluster.failure(NODE, &target(&passkey(MEMBER), 1, "")).is_some());
        let sources = [0, 1, 2, 3, 4].map(in_slash_48);

        let before = tracker.ledger_entries();
        let start = Instant::now();
        let stop =
            |number: u32| target(&passkey(MEMBER), 1 + number % 100, &format!("&event=stopped&uploaded={number}"));
        assert_none(&tracker.failures(&sources, choose(1000, 24_000), stop));
        let entries = tracker.ledger_entries() - before;
        let bound = REQUESTS_PER_SECOND * (burst_seconds / 32 + start.elapsed().as_secs() + 2);
        let mut figures = Figures::default();
        figures.check("ledger entries", entries, format!("1 to {bound}"), (1..=bound).contains(&entries));

        assert_none(&tracker.failures(&sources, 1, |torrent| target(&passkey(OTHER_MEMBER), torrent, "")));
        figures.assert_passed();
    });
}

#[test]
#[ignore = "needs root, ip"]
fn seedbox_starts_all_its_torrents_from_four_addresses() {
    with_public_addresses(|| {
        let divisor = choose(40, 1);
        let torrents = 20_000 / divisor;
        let tracker = Tracker::with_burst(torrents, BURST_SECONDS / u64::from(divisor));
        let start = |torrent| target(&passkey(MEMBER), torrent, "&event=started");
        assert_none(&tracker.failures(&seedbox(), torrents, start));
    });
}

#[test]
#[ignore = "needs root, ip"]
fn refusal_of_a_member_names_the_account() {
    with_public_addresses(|| {
        let tracker = Tracker::start(50, &SMALL_BUDGET);
        let failures = tracker.failures(&seedbox(), 50, |torrent| target(&passkey(MEMBER), torrent, ""));
        assert!(!failures.is_empty(), "the member was never refused");
        for failure in failures {
            assert!(failure.contains("account") && !failure.contains("address"), "{failure}");
        }
    });
}
