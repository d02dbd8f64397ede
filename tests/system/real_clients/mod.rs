//! Interoperability with real BitTorrent clients: one seeds a file and another downloads it.
//!
//! DHT, PEX and LPD are off, so only the tracker can introduce them. Clients ignore peers with loopback addresses, so
//! each test runs in a network namespace with ordinary addresses, which requires root.

pub mod client;
mod counts;
mod downloads;
mod floating;
mod host_failure;
mod https;
mod magnet;
mod makers;
mod namespace;
mod own_files;
mod paths;
mod private;
mod seedbox;
mod tiers;
mod tracker;
mod verdicts;

use std::net::IpAddr;
use std::path::Path;

use client::Client::{self, Aria2, Libtorrent, Transmission};
use namespace::Host;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::wait::wait_until;
use tracker::{Scheme, Tracker};

#[test]
#[ignore = "needs root, ip, transmission-daemon, transmission-remote, aria2c"]
fn udp_ipv4_transmission_to_aria2() {
    transfer(Scheme::Udp4, Transmission, Aria2);
}

// aria2 1.36 does not use UDP trackers over IPv6. Transmission 3.00 announces, but parses the returned peers as IPv4,
// so it depends on the other client to connect.
#[test]
#[ignore = "acceptance"]
fn udp_ipv6_transmission_to_libtorrent() {
    transfer(Scheme::Udp6, Transmission, Libtorrent);
}

#[test]
#[ignore = "needs root, ip, libtorrent"]
fn udp_ipv6_libtorrent_to_libtorrent() {
    transfer(Scheme::Udp6, Libtorrent, Libtorrent);
}

#[test]
#[ignore = "needs root, ip, transmission-daemon, transmission-remote, aria2c"]
fn http_ipv4_aria2_to_transmission() {
    transfer(Scheme::Http4, Aria2, Transmission);
}

#[test]
#[ignore = "needs root, ip, transmission-daemon, transmission-remote, aria2c"]
fn http_ipv6_transmission_to_aria2() {
    transfer(Scheme::Http6, Transmission, Aria2);
}

#[test]
#[ignore = "needs root, ip, transmission-daemon, transmission-remote, aria2c"]
fn https_transmission_to_aria2() {
    transfer(Scheme::Https4, Transmission, Aria2);
}

fn transfer(scheme: Scheme, seeder: Client, leecher: Client) {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::new();
    let tracker = Tracker::start(&host, scheme, directory.path());
    // aria2 uses UDP trackers only with its DHT on, which private torrents forbid. It finds no other DHT node.
    let torrent = Torrent::new(&scheme.url(), !matches!(scheme, Scheme::Udp4));
    exchange(&host, &tracker, &torrent, directory.path(), scheme.address().ip(), [seeder, leecher], 0, |_| {});
}

/// One client seeds, the other downloads, and both leave. `others` is the number of additional seeders in the swarm.
#[expect(clippy::too_many_arguments, reason = "test scenario parameters")]
fn exchange(
    host: &Namespace,
    tracker: &Tracker<'_>,
    torrent: &Torrent,
    directory: &Path,
    ip: IpAddr,
    [seeder, leecher]: [Client; 2],
    others: u32,
    while_seeding: impl FnOnce(&Tracker<'_>),
) {
    let [seeds, downloads] = ["seeds", "downloads"].map(|name| directory.join(name));
    for path in [&seeds, &downloads] {
        std::fs::create_dir(path).unwrap();
    }
    torrent.write(&directory.join("it.torrent"));
    std::fs::write(seeds.join(torrent::NAME), &torrent.content).unwrap();

    let seeding = seeder.start(host, directory, &seeds, (ip, 6881));
    tracker.wait_for(torrent, "the seeder has announced", 1 + others, 0);
    let leeching = leecher.start(host, directory, &downloads, (ip, 6882));
    let complete = || has_content(&downloads.join(torrent::NAME), &torrent.content);
    wait_until("the download is complete", complete);
    tracker.wait_for(torrent, "the leecher has become a seeder", 2 + others, 0);
    while_seeding(tracker);

    leecher.stop(host, &leeching, 6882);
    tracker.wait_for(torrent, "the leecher is gone", 1 + others, 0);
    seeder.stop(host, &seeding, 6881);
    tracker.wait_for(torrent, "the seeder is gone", others, 0);
}

fn has_content(path: &Path, content: &[u8]) -> bool {
    std::fs::read(path).is_ok_and(|found| found == content)
}
