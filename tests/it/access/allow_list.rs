//! What the operator of a closed tracker meets in the first week.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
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

struct Mirror {
    tracker: TrackerProcess,
    dir: TempDir,
}

impl Mirror {
    /// `DIR` in the settings stands for the mirror's directory.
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
        self.outcome(arguments).1
    }

    /// Returns the exit code and the output of a command.
    fn outcome(&self, arguments: &str) -> (i32, String) {
        let arguments = format!("{arguments} --admin {} --token-file data/admin-token", self.tracker.admin);
        command(None).current_dir(&self.dir).args(arguments.split(' ')).outcome()
    }

    fn announce(&self, info_hash: &[u8; 20]) -> http::Reply {
        http::announce(self.tracker.http[0], info_hash, 6881, "")
    }
}

#[test]
fn ignored_list_is_reported() {
    let mirror = Mirror::start("");
    assert!(mirror.run("acl import allowed-torrents list").contains("acl.mode"));
    assert!(mirror.run("status").contains("allow_list"));
}

#[test]
fn import_adds_what_it_can_read_and_then_removes_nothing() {
    let mirror = Mirror::closed("");
    let folder = mirror.dir.path();
    mirror.run(&format!("acl add allowed-torrents {}", "01".repeat(20)));
    let torrent = Torrent::new("", false);
    torrent.write(&folder.join("good.torrent"));
    // These are no torrent files, and stop nothing.
    symlink("missing.iso", folder.join("latest.iso")).unwrap();
    symlink(".", folder.join("distro")).unwrap();
    UnixListener::bind(folder.join("socket.torrent")).unwrap();
    let unreadable = ["empty.torrent", "cut\x07.torrent"].map(|name| folder.join(name));
    fs::write(&unreadable[0], "").unwrap();
    fs::write(&unreadable[1], "d4:info").unwrap();

    let (code, text) = mirror.outcome("acl import allowed-torrents . --replace");
    assert!(code == 3 && text.contains("empty.torrent") && text.contains("cut\\u0007.torrent"), "{code}: {text}");
    assert!(mirror.announce(&torrent.info_hash).is_served() && mirror.announce(&[1; 20]).is_served());
    for path in unreadable {
        fs::remove_file(path).unwrap();
    }
    symlink("/not/mounted", folder.join("archive")).unwrap();
    assert_eq!(mirror.outcome("acl import allowed-torrents . --replace").0, 3);
    fs::remove_file(folder.join("archive")).unwrap();
    assert_eq!(mirror.outcome("acl import allowed-torrents . --replace").0, 0);
    assert!(mirror.announce(&torrent.info_hash).is_served() && !mirror.announce(&[1; 20]).is_served());
    assert!(mirror.run("lookup good.torrent").contains(&hex::encode(torrent.info_hash)));
}

#[test]
fn replacement_stores_and_reports_only_the_difference() {
    let mirror = Mirror::closed("");
    let import = |numbers: Range<u32>, flags: &str| {
        let lines = String::from_iter(numbers.map(|number| format!("{number:040x}\n")));
        fs::write(mirror.dir.path().join("releases"), lines).unwrap();
        mirror.run(&format!("acl import allowed-torrents releases --replace{flags}"))
    };
    let json = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    import(0..1000, "");
    let preview = import(3..1010, " --dry-run");
    assert_eq!(preview, "10 entries would be added and 3 removed; allowed-torrents would have 1007.\n");
    let report = json(import(3..1010, " --json"));
    assert_eq!(["added", "removed", "entries"].map(|key| report[key].as_u64()), [10, 3, 1007].map(Some));
    let history = json(mirror.run("acl history allowed-torrents --json"));
    assert_eq!([0, 1].map(|at| history[at]["entries"].as_u64()), [Some(3), Some(10)]);

    // The memory of removed entries stays a fraction of the list.
    for day in 1..8 {
        import(500 * day..10_000 + 500 * day, "");
        let list = &json(mirror.run("acl show --json"))["lists"][1];
        assert!(list["entries"] == 10_000 && list["removed"].as_u64().unwrap() <= 1250, "{list}");
    }
}

#[test]
fn folder_is_listed_with_its_counts() {
    let mirror = Mirror::closed("");
    let torrent = Torrent::new("", false);
    torrent.write(&mirror.dir.path().join("good.torrent"));
    mirror.run("acl import allowed-torrents .");
    for (port, progress) in [(6881, ""), (6881, "&left=0&event=completed"), (6882, ""), (6883, "")] {
        http::announce(mirror.tracker.http[0], &torrent.info_hash, port, progress);
    }
    let hash = hex::encode(torrent.info_hash);
    let listed: Value = serde_json::from_str(&mirror.run("lookup . --json")).unwrap();
    assert_eq!([&listed[0]["file"], &listed[0]["info_hash"]], ["./good.torrent", &hash]);
    assert_eq!(["seeders", "leechers", "downloads"].map(|key| listed[0][key].as_u64()), [1, 2, 1].map(Some));
    let table = mirror.run("lookup .");
    let row: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row, [listed[0]["name"].as_str().unwrap(), &hash, "1", "2", "1"]);
}

#[test]
fn v2_and_hybrid_torrents_are_denied() {
    let mirror = Mirror::start("");
    assert!(mirror.run(&format!("acl add denied-torrents {}", "01".repeat(32))).contains("hybrid"));
    mirror.run(&format!(
        "acl add denied-torrents magnet:?xt=urn:btih:{}&xt=urn:btmh:1220{}",
        "02".repeat(20),
        "03".repeat(32)
    ));
    assert_eq!([1, 2, 3, 4].map(|byte| mirror.announce(&[byte; 20]).is_served()), [false, false, false, true]);
}

#[test]
fn unlisted_torrent_is_retried_within_minutes() {
    assert!((1..=10).contains(&Mirror::closed("").announce(&[1; 20]).int("retry in")));
}

#[test]
fn reload_does_not_empty_the_list() {
    let mirror = Mirror::closed("");
    fs::write(mirror.dir.path().join("list"), "").unwrap();
    mirror.tracker.signal(Signal::HUP);
    wait_until("the reload has ended", || mirror.tracker.log().contains("reload"));
    assert!(mirror.announce(&LISTED).is_served() && mirror.tracker.log().contains("has no entries"));
}

#[test]
fn count_outlives_the_ipv6_swarm() {
    let mirror =
        Mirror::closed("announce.interval=2s announce.min_interval=1s announce.peer_ttl=4s announce.full_scrape=true");
    for progress in ["", "&left=0&event=completed"] {
        http::announce(mirror.tracker.http[1], &LISTED, 6881, progress);
    }
    assert_converges("seeders", 0, || http::scrape(mirror.tracker.http[0], &[LISTED])[0][0]);
    assert_eq!(http::scrape(mirror.tracker.http[0], &[LISTED]), [[0, 1, 0]]);
    assert!(http::Connection::open(mirror.tracker.http[0]).full_scrape("").unwrap().contains(&LISTED));
    assert_eq!(mirror.tracker.metrics().sum("tidings_downloads", &[]), 1.0);
}

#[test]
fn min_interval_follows_the_interval() {
    let mirror = Mirror::closed("announce.interval=10m");
    assert_eq!(http::announce(mirror.tracker.http[0], &LISTED, 7000, "&event=paused").int("min interval"), 300);
}

#[test]
#[ignore = "slow"]
fn strangers_raise_no_condition() {
    let mirror = Mirror::closed("announce.trusted_proxies=['127.0.0.1']");
    // Requests are judged every five seconds.
    let clock = SystemClock::start();
    wait_until("they have been judged twice", || {
        let stranger = format!("11.0.{}.1", rand::random::<u8>());
        assert!(
            !http::announce_for(&stranger, mirror.tracker.http[0], &Announce { info_hash: [1; 20], ..leecher(1001) })
                .is_served()
        );
        clock.uptime().since_start() > Duration::from_secs(12)
    });
    let status = mirror.run("status");
    assert!(status.contains("denied_torrent") && !status.contains("clients_affected"), "{status}");
}

#[test]
fn exemption_that_overrules_a_block_is_named() {
    let mirror = Mirror::start("");
    for command in ["acl add blocked-networks 10.0.0.0/8", "lookup 10.1.0.5", "acl add blocked-networks 8.0.0.0/6"] {
        let text = mirror.run(command);
        assert!(text.contains("10.0.0.0/8 is exempt, as part of rate_limit.exempt_networks"), "{text}");
    }
    for command in [
        "acl add blocked-networks 198.51.100.5 10.1.0.5",
        "lookup 198.51.100.5",
        "lookup 10.1.0.5",
        "lookup 192.168.0.6",
    ] {
        assert!(!mirror.run(command).contains("exempt_networks"), "{command}");
    }
}

#[test]
fn loopback_seeder_is_withheld_and_reported() {
    let mirror = Mirror::start("announce.trusted_proxies=['127.0.0.1']");
    let peers = |client, announce| http::compact_peers(&http::announce_for(client, mirror.tracker.http[0], &announce));
    peers("127.0.0.2", Announce { left: 0, ..leecher(1001) });
    assert_eq!(peers("127.0.0.3", leecher(2)).len(), 1);
    assert_eq!(peers("fd00::1", leecher(3)), []);
    assert_eq!(peers("192.168.1.2", leecher(3)), []);
    assert!(mirror.run("status").contains("announce.external_ipv4"));
}
