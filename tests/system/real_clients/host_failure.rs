//! What replication adds to several announce URLs: real downloads after a host has failed, through Tidings and through
//! three independent opentrackers.
//!
//! Each client seeds a torrent to each client. The fault comes after the seeders have announced, and the leechers start
//! later. Both trackers have their default settings, and the torrents have the URLs of docs/guide/announce-urls.md.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::wait::wait_until;

use super::client::Client::{self, Aria2, Libtorrent, Transmission};
use super::has_content;
use crate::opentracker::start_opentracker;

const CLIENTS: [Client; 3] = [Libtorrent, Transmission, Aria2];
pub(super) const HOSTS: [&str; 3] = ["eu-1", "us-1", "ap-1"];
pub(super) const TIERS: [(&str, &str); 5] =
    [("udp", "eu-1"), ("http", "us-1"), ("udp", "us-1"), ("udp", "ap-1"), ("http", "ap-1")];
/// Time from the start of the seeders until the fault, in which they try all the tiers that they use.
const FAULT_DELAY: Duration = Duration::from_secs(20);
/// Time from the fault until the leechers start.
const LEECHER_DELAY: Duration = Duration::from_secs(20);
/// Time within which a download counts as finished.
const PATIENCE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Tracker {
    Tidings,
    Opentracker,
}

/// What happens to the first host.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Shows that every pair of clients can download through both trackers.
    Unharmed,
    SwitchedOff,
    RestartedWithoutData,
}

struct Download {
    seeder: Client,
    leecher: Client,
    torrent: Torrent,
    directory: PathBuf,
    /// The seeder's port. The leecher has the next one.
    port: u16,
}

#[test]
#[ignore = "acceptance"]
fn all_downloads_finish_after_a_host_has_failed() {
    let mut figures = Figures::default();
    let total = CLIENTS.len() * CLIENTS.len();
    thread::scope(|scope| {
        let mut runs = Vec::new();
        for tracker in [Tracker::Tidings, Tracker::Opentracker] {
            for fault in [Fault::Unharmed, Fault::SwitchedOff, Fault::RestartedWithoutData] {
                runs.push((tracker, fault, scope.spawn(move || unfinished_downloads(tracker, fault))));
            }
        }
        for (tracker, fault, run) in runs {
            let unfinished = run.join().unwrap();
            let name = format!("downloads through {tracker:?}, first host {fault:?}");
            let value = format!("{} of {total}; unfinished: {unfinished:?}", total - unfinished.len());
            match (tracker, fault) {
                (Tracker::Tidings, _) | (_, Fault::Unharmed) => {
                    figures.check(&name, value, "all", unfinished.is_empty())
                }
                (Tracker::Opentracker, _) => figures.note(&name, value),
            }
        }
    });
    figures.assert_passed();
}

/// Returns the seeder and the leecher of each download that does not finish.
fn unfinished_downloads(tracker: Tracker, fault: Fault) -> Vec<(Client, Client)> {
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&REGIONS)), &[]);
    let mut downloads = prepare(&cluster);
    let hashes: Vec<_> = downloads.iter().map(|download| download.torrent.info_hash).collect();
    let opentracker = |cluster: &Cluster, host| start_opentracker(&cluster.network, host, cluster.dir.path(), &hashes);
    let mut opentrackers = Vec::new();
    match tracker {
        Tracker::Tidings => cluster.start_nodes(&HOSTS),
        Tracker::Opentracker => opentrackers.extend(HOSTS.map(|host| opentracker(&cluster, host))),
    }
    // Seeders and leechers need different addresses: opentracker lists the requester, which then shuns its own address.
    let start = |cluster: &Cluster, download: &Download, client: Client, region: &str, content: &str, port| {
        let address = (cluster.network.ip(&format!("{region}-1")).into(), port);
        let host = cluster.network.namespaces().region(region);
        client.start(host, &download.directory, &download.directory.join(content), address)
    };
    let _seeders: Vec<_> = downloads.iter().map(|it| start(&cluster, it, it.seeder, "us", "seeds", it.port)).collect();
    wait_until("all seeders have announced", || {
        let counts = HOSTS.map(|host| cluster.network.enter("ap", || http::scrape(cluster.announce(host), &hashes)));
        (0..hashes.len()).all(|index| counts.iter().any(|counts| counts[index][0] > 0))
    });
    // Seeders do not normally start in the last moment before a fault.
    thread::sleep(FAULT_DELAY);

    match (fault, tracker) {
        (Fault::Unharmed, _) => {}
        (Fault::SwitchedOff, _) => cluster.network.namespaces().isolate("eu"),
        (Fault::RestartedWithoutData, Tracker::Tidings) => {
            cluster.signal("eu-1", Signal::KILL);
            cluster.start_node("eu-1");
        }
        (Fault::RestartedWithoutData, Tracker::Opentracker) => {
            drop(opentrackers.remove(0));
            opentrackers.push(opentracker(&cluster, "eu-1"));
        }
    }
    thread::sleep(LEECHER_DELAY);

    let _leechers: Vec<_> =
        downloads.iter().map(|it| start(&cluster, it, it.leecher, "ap", "downloads", it.port + 1)).collect();
    let deadline = Instant::now() + PATIENCE;
    while !downloads.is_empty() && Instant::now() < deadline {
        thread::sleep(Duration::from_secs(2));
        downloads.retain(|it| !has_content(&it.directory.join("downloads").join(torrent::NAME), &it.torrent.content));
    }
    downloads.iter().map(|download| (download.seeder, download.leecher)).collect()
}

/// Writes a torrent and its content for each pair of clients.
fn prepare(cluster: &Cluster) -> Vec<Download> {
    let url = |(scheme, host)| format!("{scheme}://{}/announce", SocketAddr::from((cluster.network.ip(host), 6969)));
    let urls = TIERS.map(url);
    let pairs = CLIENTS.into_iter().flat_map(|seeder| CLIENTS.map(|leecher| (seeder, leecher)));
    let mut downloads = Vec::new();
    for ((seeder, leecher), port) in pairs.zip((6881..).step_by(2)) {
        let directory = cluster.dir.path().join(format!("download-{port}"));
        for name in ["seeds", "downloads"] {
            fs::create_dir_all(directory.join(name)).unwrap();
        }
        let torrent = Torrent::new(&urls[0], false);
        torrent.write_tiers(&urls, &directory.join("it.torrent"));
        fs::write(directory.join("seeds").join(torrent::NAME), &torrent.content).unwrap();
        downloads.push(Download { seeder, leecher, torrent, directory, port });
    }
    downloads
}
