//! A node answers its clients while it copies the download counts.

use std::time::Duration;

use tidings_protocol::InfoHash;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::history;
use tidings_testkit::network::Network;
use tidings_testkit::udp_client::{Announce, leecher};
use tidings_testkit::wait::wait_until;

use super::acl::run_acl;
use super::lists::{announce, is_ready, joined, torrent};

/// Their counts fill three pages of a pull, and take at least 12 s to copy.
const TORRENTS: u32 = 3000;
const DAYS: u16 = 400;

#[test]
#[ignore = "needs root, ip"]
fn counts_delay_readiness_but_no_client_and_no_takedown() {
    let network = Network::wan(&[("eu", "us", Wan::round_trip_millis(20).bandwidth(500_000))]);
    let mut cluster = Cluster::new(network, &[]);
    cluster.launch_nodes(&["eu-1"]);
    let [v1, v2] = [[1; 20], [2; 20]].map(hex::encode);
    let link = format!("magnet:?xt=urn:btih:{v1}&xt=urn:btmh:1220{v2}{}", &v2[..24]);
    run_acl(&cluster, "eu-1", &["add", "allowed-torrents", &link]);
    run_acl(&cluster, "eu-1", &["add", "denied-torrents", &v1]);
    let taken_down = Announce { info_hash: [2; 20], ..leecher(6881) };

    // The node first starts without any table, and then with outdated ones.
    for round in 0..2 {
        cluster.stop("eu-1");
        let torrents = (round * TORRENTS..(round + 1) * TORRENTS).map(|number| InfoHash(torrent(number)));
        history::invent(&cluster.data_dir("eu-1"), &Vec::from_iter(torrents), DAYS);
        cluster.launch("eu-1", &[]);
        cluster.wait_for_readyz("eu-1");
        cluster.launch("us-1", &joined(&cluster));
        wait_until("us-1 responds", || cluster.try_status("us-1").is_some());
        wait_until("us-1 serves", || announce(&cluster, "us-1", &leecher(6881)).is_served());

        let all = f64::from((round + 1) * TORRENTS * u32::from(DAYS));
        assert!(cluster.metric("us-1", "tidings_downloads", &[]) < all, "round {round}: it has waited for the counts");
        let mut has_served_unready = false;
        wait_until("us-1 has the counts", || {
            assert!(announce(&cluster, "us-1", &leecher(6881)).is_served(), "round {round}");
            assert!(announce(&cluster, "us-1", &taken_down).contains(b"does not serve this torrent"));
            let listing = cluster.try_run("us-1", "torrents --limit 1", "");
            has_served_unready |=
                listing.is_err_and(|error| error.contains("lacks the download counts")) && !is_ready(&cluster, "us-1");
            std::thread::sleep(Duration::from_millis(200));
            cluster.metric("us-1", "tidings_downloads", &[]) == all
        });
        assert!(has_served_unready, "round {round}: it has not said that it lacks the counts");
        cluster.wait_for_readyz("us-1");
        cluster.stop("us-1");
    }
}
