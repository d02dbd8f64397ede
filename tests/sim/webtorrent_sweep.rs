//! The sweep of `cluster.rs`, with WebTorrent in every seed. It takes the same environment variables.

use tidings_testkit::figures::choose;
use tidings_testkit::sim::chaos::OWNER_FAILURES;
use tidings_testkit::sim::plan::Plan;
use tidings_testkit::sim::webtorrent::browsers::OCCURRENCES;

use crate::cluster::sweep;

#[test]
#[ignore = "slow"]
fn live_peers_are_reachable_after_any_faults() {
    let expected = [&OCCURRENCES[..], &[OWNER_FAILURES]].concat();
    sweep(|seed| Plan::new(seed).with_webtorrent(), choose(6, 500), &expected);
}
