//! What the operator of a closed tracker meets in the first week.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_common::clock::{Clock, SystemClock};
use tidings_testkit::binary::command;
use tidings_testkit::http;
use tidings_testkit::process::Run;
use tidings_testkit::torrent::Torrent;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Announce, leecher};
use tidings_testkit::wait::{assert_converges, wait_until};

/// The only torrent in the list file.
const LISTED: [u8; 20] = [0xab; 20];

struct Site {
    tracker: TrackerProcess,
    dir: TempDir,
}

impl Site {
    /// `DIR` in the settings stands for the site's directory.
    fn start(settings: &str) -> Self {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join("list"), hex::encode(LISTED)).unwrap();
        let settings = format!("node.data_dir=DIR/data {settings}").replace("DIR", dir.path().to_str().unwrap());
        Self { tracker: TrackerProcess::start(&Vec::from_iter(settings.split_whitespace().map(String::from))), dir }
    }

    fn closed(settings: &str) -> Self {
        Self::start(&format!("acl.mode=allow acl.torrents_file=DIR/list {settings}"))
    }

    fn run(&self, arguments: &str) -> String {
        let arguments = format!("{arguments} --admin {} --token-file data/admin-token", self.tracker.admin);
        command(None).current_dir(&self.dir).args(arguments.split(' ')).outcome().1
    }

    fn announce(&self, info_hash: &[u8; 20]) -> http::Reply {
        http::announce(self.tracker.http[0], info_hash, 6881, "")
    }
}

#[test]
fn ignored_list_is_reported() {
    let site = Site::start("");
    assert!(site.run("acl import allowed-torrents list").contains("acl.mode"));
    assert!(site.run("status").contains("allow_list"));
}

#[test]
fn folder_is_imported_whole_or_not_at_all() {
    let site = Site::closed("");
    let torrent = Torrent::new("", false);
    torrent.write(&site.dir.path().join("good.torrent"));
    fs::write(site.dir.path().join("bad.torrent"), "d4:info").unwrap();
    assert!(site.run("acl import allowed-torrents . --replace").contains("bad.torrent is damaged"));
    assert!(!site.announce(&torrent.info_hash).is_served());
    fs::remove_file(site.dir.path().join("bad.torrent")).unwrap();
    site.run("acl import allowed-torrents . --replace");
    assert!(site.announce(&torrent.info_hash).is_served());
    assert!(site.run("lookup good.torrent").contains(&hex::encode(torrent.info_hash)));
}

#[test]
fn v2_and_hybrid_torrents_are_denied() {
    let site = Site::start("");
    assert!(site.run(&format!("acl add denied-torrents {}", "01".repeat(32))).contains("hybrid"));
    site.run(&format!(
        "acl add denied-torrents magnet:?xt=urn:btih:{}&xt=urn:btmh:1220{}",
        "02".repeat(20),
        "03".repeat(32)
    ));
    assert_eq!([1, 2, 3, 4].map(|byte| site.announce(&[byte; 20]).is_served()), [false, false, false, true]);
}

#[test]
fn unlisted_torrent_is_retried_within_minutes() {
    assert!((1..=10).contains(&Site::closed("").announce(&[1; 20]).int("retry in")));
}

#[test]
fn reload_does_not_empty_the_list() {
    let site = Site::closed("");
    fs::write(site.dir.path().join("list"), "").unwrap();
    site.tracker.signal(Signal::HUP);
    wait_until("the reload has ended", || site.tracker.log().contains("reload"));
    assert!(site.announce(&LISTED).is_served() && site.tracker.log().contains("has no entries"));
}

#[test]
fn count_outlives_the_ipv6_swarm() {
    let site =
        Site::closed("announce.interval=2s announce.min_interval=1s announce.peer_ttl=4s announce.full_scrape=true");
    for progress in ["", "&left=0&event=completed"] {
        http::announce(site.tracker.http[1], &LISTED, 6881, progress);
    }
    assert_converges("seeders", 0, || http::scrape(site.tracker.http[0], &[LISTED])[0][0]);
    assert_eq!(http::scrape(site.tracker.http[0], &[LISTED]), [[0, 1, 0]]);
    assert!(http::Connection::open(site.tracker.http[0]).full_scrape("").unwrap().contains(&LISTED));
    assert_eq!(site.tracker.metrics().sum("tidings_downloads", &[]), 1.0);
}

#[test]
fn min_interval_follows_the_interval() {
    assert_eq!(Site::closed("announce.interval=10m").announce(&LISTED).int("min interval"), 300);
}

#[test]
#[ignore = "slow"]
fn strangers_raise_no_condition() {
    let site = Site::closed("announce.trusted_proxies=['127.0.0.1']");
    // Requests are judged every five seconds.
    let clock = SystemClock::start();
    wait_until("they have been judged twice", || {
        let stranger = format!("11.0.{}.1", rand::random::<u8>());
        assert!(
            !http::announce_for(&stranger, site.tracker.http[0], &Announce { info_hash: [1; 20], ..leecher(1001) })
                .is_served()
        );
        clock.uptime().since_start() > Duration::from_secs(12)
    });
    let status = site.run("status");
    assert!(status.contains("denied_torrent") && !status.contains("clients_affected"), "{status}");
}

#[test]
fn loopback_seeder_is_withheld_and_reported() {
    let site = Site::start("announce.trusted_proxies=['127.0.0.1']");
    let peers = |client, announce| http::compact_peers(&http::announce_for(client, site.tracker.http[0], &announce));
    peers("127.0.0.2", Announce { left: 0, ..leecher(1001) });
    assert_eq!(peers("127.0.0.3", leecher(2)).len(), 1);
    assert_eq!(peers("fd00::1", leecher(3)), []);
    assert_eq!(peers("192.168.1.2", leecher(3)), []);
    assert!(site.run("status").contains("announce.external_ipv4"));
}
