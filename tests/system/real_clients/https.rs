//! Transmission starts and pauses many torrents at once over HTTPS.
//!
//! Version 3.00 offers HTTP/2, but loses some of the requests that it sends over it, and never repeats a `stopped`.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tidings_testkit::binary::binary;
use tidings_testkit::figures::Figures;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::torrent_clients::transmission_settings;
use tidings_testkit::wait::assert_converges;
use tidings_testkit::{http, tls};

use super::client::Client;
use super::namespace::Host;
use super::tracker::{Scheme, issue_certificate};

const PEER_PORT: u16 = 6881;

#[test]
#[ignore = "needs root, ip, transmission-daemon, transmission-remote"]
fn transmission_loses_no_announce() {
    start_and_pause(200);
}

#[test]
#[ignore = "acceptance"]
fn transmission_seedbox_registers_in_time() {
    let mut figures = Figures::default();
    // Transmission itself sends at most about 40 announces a second.
    figures.within("time until 2,000 torrents are registered", start_and_pause(2000), Duration::from_secs(100));
    figures.assert_passed();
}

/// Returns the time until all torrents were registered.
fn start_and_pause(torrents: usize) -> Duration {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let host = Host::new();
    let address = Scheme::Https4.address();
    issue_certificate(directory);
    let mut command = host.command(&binary());
    command.env("TIDINGS_NODE__DATA_DIR", directory.join("data")).settings(tls::settings(directory));
    let tracker = Process::start("tracker", command);
    tracker.wait_until("the tracker listens", || host.enter(|| TcpStream::connect(address)).is_ok());

    // Transmission verifies only ten new torrents a second, so they go where it keeps those that it already has.
    let known = directory.join("torrents");
    fs::create_dir(&known).unwrap();
    let hashes: Vec<_> = (0..torrents).map(|number| write_torrent(&known, number)).collect();
    let mut settings = transmission_settings(directory, directory, PEER_PORT);
    settings["watch-dir-enabled"] = false.into();
    settings["download-queue-enabled"] = false.into();
    fs::write(directory.join("settings.json"), settings.to_string()).unwrap();
    let mut command = host.command(Path::new("transmission-daemon"));
    command.args(["--foreground", "--config-dir"]).arg(directory).env("CURL_CA_BUNDLE", directory.join("ca.pem"));
    let started = Instant::now();
    let client = Process::start("transmission", command);

    let peers = || {
        // Scraping without pause would compete with the announces.
        std::thread::sleep(Duration::from_millis(500));
        let swarms = hashes.chunks(100).flat_map(|hashes| host.enter(|| http::try_scrape(address, hashes)).unwrap());
        swarms.map(|[seeders, _, leechers]| (seeders + leechers) as usize).sum::<usize>()
    };
    assert_converges("peers after the start", torrents, peers);
    let registered = started.elapsed();
    Client::Transmission.stop(&host, &client, PEER_PORT);
    assert_converges("peers after the pause", 0, peers);
    registered
}

/// Writes a torrent of one byte, and returns its info hash.
fn write_torrent(directory: &Path, number: usize) -> [u8; 20] {
    let info = format!("d6:lengthi1e4:name5:{number:05}12:piece lengthi16384e6:pieces20:{number:020}7:privatei1ee");
    let url = Scheme::Https4.url();
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, info.as_bytes());
    let metainfo = format!("d8:announce{}:{url}4:info{info}e", url.len());
    fs::write(directory.join(format!("{}.torrent", hex::encode(hash))), metainfo).unwrap();
    hash.as_ref().try_into().unwrap()
}
