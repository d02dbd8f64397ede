//! A client downloads a magnet link from a lone seeder, which has announced to another node.
//!
//! The nodes have their default settings, so the first reply must be enough: the next announce is half an hour away.

use std::fs;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::http::{self, escaped};
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::wait::wait_until;

use super::client::Client::{self, Aria2, Libtorrent, Transmission};
use super::has_content;

#[test]
#[ignore = "needs root, ip, libtorrent, aria2c"]
fn trap_25_aria2_downloads_a_magnet_link_over_udp() {
    download(Aria2, "udp");
}

#[test]
#[ignore = "needs root, ip, libtorrent, aria2c, transmission-daemon, transmission-remote"]
fn other_clients_and_transports() {
    download(Aria2, "http");
    for scheme in ["udp", "http"] {
        download(Libtorrent, scheme);
        download(Transmission, scheme);
    }
}

fn download(client: Client, scheme: &str) {
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&["eu"])), &[]);
    let nodes = ["eu-1", "eu-2"];
    cluster.start_nodes(&nodes);
    let host = cluster.network.namespaces().region("eu");
    let directory = cluster.dir.path();
    let [seeds, downloads] = ["seeds", "downloads"].map(|name| directory.join(name));
    for path in [&seeds, &downloads] {
        fs::create_dir(path).unwrap();
    }
    let [first, second] = nodes.map(|node| cluster.announce(node));

    let torrent = Torrent::new(&format!("{scheme}://{first}/announce"), false);
    torrent.write(&directory.join("it.torrent"));
    fs::write(seeds.join(torrent::NAME), &torrent.content).unwrap();
    let _seeder = Libtorrent.start(host, directory, &seeds, (first.ip(), 6881));
    let seeders = || host.enter(|| http::scrape(second, &[torrent.info_hash]))[0][0];
    wait_until("the seeder has announced", || seeders() == 1);

    let hash = escaped(&torrent.info_hash).replace('%', "");
    let link = format!("magnet:?xt=urn:btih:{hash}&tr={scheme}%3A%2F%2F{}%3A6969%2Fannounce", second.ip());
    let _leecher = client.open_magnet(host, directory, &downloads, (second.ip(), 6882), &link);
    let is_complete = || has_content(&downloads.join(torrent::NAME), &torrent.content);
    wait_until(&format!("{client:?} has downloaded over {scheme}"), is_complete);
}
