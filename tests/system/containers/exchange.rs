//! A file transfer between real clients in two regions, which can find each other only through the cluster. They
//! use the floating addresses, whose holders are killed after the seeder has announced.
//!
//! The clients are host programs mounted into containers of the image under test. Docker does not route between
//! networks, so an extra network stands in for the Internet and carries a route from each client to the other.

use std::path::Path;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::torrent_clients::{aria2_options, transmission_settings};
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::wait_until;

use super::cluster::Cluster;
use super::engine::docker;

/// Host paths that the clients need.
const HOST_PATHS: [&str; 8] =
    ["/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc/ld.so.cache", "/etc/nsswitch.conf", "/etc/ssl"];
/// Index of the network that stands in for the Internet.
const INTERNET: u8 = 9;

// Network and host octets of the clients.
const SEEDER: (u8, u8) = (1, 101);
const LEECHER: (u8, u8) = (2, 102);

#[test]
#[ignore = "needs root, docker, transmission-daemon, aria2c, ip"]
fn clients_exchange_a_file_across_regions_after_failover() {
    let cluster = &Cluster::start();
    let directory = TempDir::new().unwrap();
    let [seeds, downloads, config] = ["seeds", "downloads", "config"].map(|name| directory.path().join(name));
    let watched = config.join("watched");
    for path in [&seeds, &downloads, &watched] {
        std::fs::create_dir_all(path).unwrap();
    }
    // Not private, because aria2 uses UDP trackers only with its DHT on. It finds no other DHT node.
    let url = |region| format!("udp://{}/announce", cluster.floating(region));
    let torrent = Torrent::new(&url("eu"), false);
    torrent.write(&watched.join("it.torrent"));
    torrent.write_for(&url("us"), &directory.path().join("us.torrent"));
    std::fs::write(seeds.join(torrent::NAME), &torrent.content).unwrap();
    let settings = transmission_settings(&seeds, &watched, 6881);
    std::fs::write(config.join("settings.json"), settings.to_string()).unwrap();
    let subnet = format!("{}/24", cluster.ip(INTERNET, 0));
    let internet = cluster.network("internet");
    docker(&["network", "create", "--label", &cluster.label(), "--subnet", &subnet, &internet]);

    // Observed from the third region.
    let counts = || http::scrape(cluster.published("ap-1"), &[torrent.info_hash])[0];
    let transmission = format!("transmission-daemon --foreground --config-dir {}", config.display());
    let seeder = start(cluster, "transmission", ["eu", &internet], SEEDER, LEECHER, directory.path(), &transmission);
    wait_until("the seeder announces", || counts() == [1, 0, 0]);
    // Paused until the leecher has announced, so that another announce cannot mask the loss of the first.
    docker(&["pause", &seeder]);
    let mut figures = Figures::default();
    let mut killed = ["eu", "us"].map(|region| kill_holder(cluster, region, &torrent, 1, &mut figures));
    let aria2 = aria2_options(directory.path(), &downloads, 6882).join(" ");
    let aria2 = format!("aria2c {aria2} {}", directory.path().join("us.torrent").display());
    let downloader = start(cluster, "aria2", ["us", &internet], LEECHER, SEEDER, directory.path(), &aria2);
    wait_until("the leecher announces", || counts() == [1, 0, 1]);
    docker(&["unpause", &seeder]);
    let file = downloads.join(torrent::NAME);
    wait_until("the download completes", || std::fs::read(&file).is_ok_and(|found| found == torrent.content));
    wait_until("the leecher has become a seeder", || counts() == [2, 1, 0]);

    // The tracker must see the clients' own addresses, not that of Docker's bridge.
    let client = Client::new(cluster.published("ap-2"));
    let peers = client.announce(&Announce { info_hash: torrent.info_hash, ..leecher(7) }).peers;
    let addresses = [SEEDER, LEECHER].map(|(network, host)| cluster.ip(network, host));
    assert!(addresses.iter().all(|ip| peers.iter().any(|peer| peer.ip() == *ip)), "{peers:?} are not {addresses:?}");

    // The addresses must also move back to restarted nodes.
    for _ in 0..choose(1, 5) {
        for node in killed.iter() {
            docker(&["start", &cluster.container(node)]);
        }
        cluster.wait_ready();
        killed = ["eu", "us"].map(|region| kill_holder(cluster, region, &torrent, 2, &mut figures));
    }
    for container in [seeder, downloader] {
        docker(&["rm", "--force", &container]);
    }
    docker(&["network", "rm", &internet]);
    figures.assert_passed();
}

/// Kills the node that holds a region's address, and waits until the address reports `seeders` again. Returns the node.
fn kill_holder(
    cluster: &Cluster,
    region: &str,
    torrent: &Torrent,
    seeders: u32,
    figures: &mut Figures,
) -> &'static str {
    let answers =
        || http::try_scrape(cluster.floating(region), &[torrent.info_hash]).is_ok_and(|counts| counts[0][0] == seeders);
    wait_until("the address answers", answers);
    let holder = cluster.holder(region);
    let start = Instant::now();
    docker(&["kill", &cluster.container(holder)]);
    wait_until("the address answers again", answers);
    figures.within(&format!("docker kill {holder}: address answers again"), start.elapsed(), Duration::from_secs(4));
    assert_ne!(cluster.holder(region), holder);
    holder
}

/// Starts a client container whose primary network is its region, and returns its name.
fn start(
    cluster: &Cluster,
    name: &str,
    [region, internet]: [&str; 2],
    own: (u8, u8),
    other: (u8, u8),
    directory: &Path,
    program: &str,
) -> String {
    let name = format!("{}-{name}", cluster.name);
    let [ip, public] = [own.0, INTERNET].map(|network| cluster.ip(network, own.1).to_string());
    let [other_ip, other_public] = [other.0, INTERNET].map(|network| cluster.ip(network, other.1));
    let mut mounts: Vec<String> =
        HOST_PATHS.iter().filter(|path| Path::new(path).exists()).map(|path| format!("{path}:{path}:ro")).collect();
    mounts.push(format!("{0}:{0}", directory.display()));
    let mounts: Vec<&str> = mounts.iter().flat_map(|mount| ["--volume", mount.as_str()]).collect();
    let label = cluster.label();
    let network = cluster.network(region);
    let create = ["create", "--name", &name, "--label", &label, "--network", &network, "--ip", &ip];
    let root =
        ["--no-healthcheck", "--user", "0:0", "--cap-add", "NET_ADMIN", "--env", "HOME=/", "--entrypoint", "/bin/sh"];
    let program = format!("ip route add {other_ip}/32 via {other_public} && exec {program}");
    docker(&[&create[..], &root[..], &mounts[..], &[cluster.image.as_str(), "-c", &program][..]].concat());
    docker(&["network", "connect", "--ip", &public, internet, &name]);
    docker(&["start", &name]);
    name
}
