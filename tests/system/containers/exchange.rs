//! A file transfer between real clients in two regions, which can find each other only through the cluster. They
//! use the floating addresses, whose holders are killed after the seeder has announced.
//!
//! The clients are host programs mounted into containers of the image under test.

use std::net::Ipv4Addr;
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

#[test]
#[ignore = "needs root, docker, compose-v2, transmission-daemon, aria2c"]
fn clients_exchange_a_file_across_regions_after_failover() {
    let cluster = &Cluster::start_floating();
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

    // Observed from the third region.
    let observer = cluster.announce("ap-1");
    let counts = || http::scrape(observer, &[torrent.info_hash])[0];
    let transmission = format!("transmission-daemon --foreground --config-dir {}", config.display());
    let seeder = start(cluster, "transmission", directory.path(), &transmission);
    wait_until("the seeder announces", || counts() == [1, 0, 0]);
    // Paused until the leecher has announced, so that another announce cannot mask the loss of the first.
    docker(&["pause", &seeder]);
    let mut figures = Figures::default();
    let mut killed = ["eu", "us"].map(|region| kill_holder(cluster, region, &torrent, 1, &mut figures));
    let aria2 = aria2_options(directory.path(), &downloads, 6882).join(" ");
    let aria2 = format!("aria2c {aria2} {}", directory.path().join("us.torrent").display());
    let downloader = start(cluster, "aria2", directory.path(), &aria2);
    wait_until("the leecher announces", || counts() == [1, 0, 1]);
    docker(&["unpause", &seeder]);
    let file = downloads.join(torrent::NAME);
    wait_until("the download completes", || std::fs::read(&file).is_ok_and(|found| found == torrent.content));
    wait_until("the leecher has become a seeder", || counts() == [2, 1, 0]);

    // The tracker must see the clients' own addresses, not that of Docker's bridge.
    let client = Client::from_address(cluster.announce("ap-2"), Ipv4Addr::UNSPECIFIED);
    let peers = client.announce(&Announce { info_hash: torrent.info_hash, ..leecher(7) }).peers;
    let format = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    let addresses = [&seeder, &downloader].map(|client| docker(&["inspect", "--format", format, client]));
    assert!(
        addresses.iter().all(|ip| peers.iter().any(|peer| peer.ip().to_string() == *ip)),
        "{peers:?} are not {addresses:?}"
    );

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
    check_network_loss(cluster);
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

/// Checks that a node follows its keepalived container into the network namespace that a restart gives it.
fn check_network_loss(cluster: &Cluster) {
    let started_at = || cluster.inspect("ap-2", "{{.State.StartedAt}}");
    let before = started_at();
    docker(&["restart", "--time", "0", &cluster.container("ap-2-keepalived")]);
    wait_until("ap-2 restarts", || started_at() != before);
    wait_until("ap-2 is back", || cluster.status("ap-2").is_some());
}

/// Starts a client container, and returns its name.
fn start(cluster: &Cluster, name: &str, directory: &Path, program: &str) -> String {
    let name = format!("{}-{name}", cluster.name);
    let mut mounts: Vec<String> =
        HOST_PATHS.iter().filter(|path| Path::new(path).exists()).map(|path| format!("{path}:{path}:ro")).collect();
    mounts.push(format!("{0}:{0}", directory.display()));
    let mounts: Vec<&str> = mounts.iter().flat_map(|mount| ["--volume", mount.as_str()]).collect();
    let label = cluster.label();
    let network = cluster.network();
    let run = ["run", "--detach", "--name", &name, "--label", &label, "--network", &network];
    let root = ["--no-healthcheck", "--user", "0:0", "--env", "HOME=/", "--entrypoint", "/bin/sh"];
    docker(
        &[&run[..], &root[..], &mounts[..], &[cluster.image.as_str(), "-c", &format!("exec {program}")][..]].concat(),
    );
    name
}
