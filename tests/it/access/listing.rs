//! What `tidings torrents` says about torrents, what that costs, and how it takes over counts.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidings_protocol::InfoHash;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::process::Run;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::assert_converges;
use tidings_testkit::{history, http};

use crate::operator::Operator;

const MAX_GROWTH: u64 = 50_000_000;

struct Mirror {
    node: TrackerProcess,
    operator: Operator,
}

fn hash(number: usize) -> InfoHash {
    let bytes = (number as u32 + 1).wrapping_mul(0x9E37_79B1).to_be_bytes();
    InfoHash(std::array::from_fn(|at| bytes[at % 4]))
}

impl Mirror {
    fn start(operator: Operator) -> Self {
        let node = operator.start(&[&format!("node.data_dir={}", operator.path("data").display())]);
        Self { node, operator }
    }

    /// Starts a node that lists torrents whose names are in the order of their numbers.
    fn with_torrents(count: usize) -> Self {
        let mirror = Self::start(Operator::new());
        let link = |at| format!("magnet:?xt=urn:btih:{}&dn=distribution-{at:06}-amd64-netinst.iso&xl={at}\n", hash(at));
        mirror.write("list", (0..count).map(link).collect::<String>());
        mirror.run("acl import allowed-torrents list");
        mirror
    }

    /// Gives the first `count` torrents one download on each of the last `days`.
    fn with_history(self, count: usize, days: u16) -> Self {
        let Self { node, operator } = self;
        assert!(node.terminate().success());
        history::invent(&operator.path("data"), &Vec::from_iter((0..count).map(hash)), days);
        Self::start(operator)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.operator.path(name), content).unwrap();
    }

    #[track_caller]
    fn run(&self, arguments: &str) -> String {
        self.operator.succeed(&format!("{arguments} --token-file data/admin-token"))
    }

    fn import(&self, content: &str) -> (i32, String) {
        self.write("counts", content);
        self.operator.command("torrents --import-downloads counts --token-file data/admin-token").outcome()
    }

    /// Returns one field of each torrent.
    fn column(&self, arguments: &str, field: &str) -> Value {
        let torrents: Vec<Value> = serde_json::from_str(&self.run(&format!("torrents {arguments} --json"))).unwrap();
        torrents.iter().map(|torrent| torrent[field].clone()).collect()
    }

    fn page(&self, query: &str) -> Value {
        http::get(self.node.admin, &format!("/api/v1/torrents?{query}")).json()
    }

    /// Runs a listing, and returns its number of lines and its peak memory in bytes.
    fn measure(&self, arguments: &str) -> (usize, u64) {
        let output = self.operator.path("output");
        let mut command = self.operator.command(&format!("torrents {arguments} --token-file data/admin-token"));
        let mut child = command.stdout(File::create(&output).unwrap()).spawn().unwrap();
        let process = procfs::process::Process::new(child.id() as i32).unwrap();
        let mut peak = 0;
        while let Some(kibibytes) = process.status().ok().and_then(|status| status.vmhwm) {
            peak = kibibytes * 1024;
            sleep(Duration::from_millis(2));
        }
        assert!(child.wait().unwrap().success(), "torrents {arguments}");
        (BufReader::new(File::open(output).unwrap()).lines().count(), peak)
    }
}

#[test]
fn node_sends_only_the_days_of_the_period_and_bounds_each_page() {
    let mirror = Mirror::with_torrents(60).with_history(60, 400);
    assert_eq!(mirror.page("since=2d&daily=true")["torrents"][0]["days"].as_array().unwrap().len(), 2);
    assert_eq!(mirror.page("daily=true")["next"], 50);
    assert_eq!(mirror.run("torrents --daily --csv").lines().count(), 1 + 60 * 400);
    // The console's chart does not depend on the period.
    let console = http::get(mirror.node.admin, &format!("/console/torrents?since=1d&search={}", hash(0)));
    assert!(console.contains(b"400 of all 400"));
}

#[test]
fn pages_add_up_to_one_listing_even_if_counts_change() {
    let count = 5100;
    let mirror = Mirror::with_torrents(count);
    assert_eq!(mirror.column("", "size"), json!(Vec::from_iter(0..count)));
    assert_eq!(mirror.column("--reverse --limit 3", "size"), json!([5099, 5098, 5097]));
    assert_eq!(mirror.run("torrents --csv").lines().count(), 1 + count);
    assert_eq!(mirror.run("torrents --limit 5001").lines().count(), 1 + 5001);
    assert_eq!(mirror.run("torrents nothing --json"), "[]\n");

    assert_eq!(mirror.page("sort=downloads&limit=100000")["next"], 5000);
    mirror.run(&format!("torrents {} --set-downloads 9", hash(5099)));
    let rest = mirror.page("sort=downloads&limit=100000&offset=5000");
    let sizes: Value = rest["torrents"].as_array().unwrap().iter().map(|torrent| torrent["size"].clone()).collect();
    assert_eq!((sizes, &rest["next"]), (json!(Vec::from_iter(5000..count)), &Value::Null));
}

#[test]
#[ignore = "slow"]
#[expect(clippy::disallowed_methods, reason = "the command takes real time")]
fn no_listing_takes_much_memory() {
    let count = choose(20_000, 200_000);
    let old = count / 10;
    let mirror = Mirror::with_torrents(count).with_history(count, 2).with_history(old, 400);
    let (_, idle_command) = mirror.measure("--state denied");
    let mut figures = Figures::default();
    let (idle_node, _) = mirror.node.memory();
    for (arguments, lines) in [
        ("--csv", 1 + count),
        ("--reverse", 1 + count),
        ("--unseeded --sort leechers --csv", 1 + count),
        ("netinst --since 7d --sort downloads --csv", 1 + count),
        ("--since 1d --daily --csv", 1 + count),
        ("--daily --limit 2000", 1 + 2000 * 400),
        ("--daily --json --limit 2000", 2 + 2000 * (4 * 400 + 19)),
    ] {
        // Resets the peak.
        fs::write(format!("/proc/{}/clear_refs", mirror.node.pid().as_raw_pid()), "5").unwrap();
        let start = Instant::now();
        let (printed, command) = mirror.measure(arguments);
        println!("torrents {arguments}: {:.1?}", start.elapsed());
        figures.check(&format!("Lines of `torrents {arguments}`"), printed, lines, printed == lines);
        let (_, node) = mirror.node.memory();
        for (who, growth) in
            [("node", node.saturating_sub(idle_node)), ("command", command.saturating_sub(idle_command))]
        {
            let name = format!("Growth of the {who} for `torrents {arguments}` of {count}");
            figures.check(&name, format!("{} MB", growth / 1_000_000), "≤ 50 MB", growth <= MAX_GROWTH);
        }
    }
    figures.assert_passed();
}

#[test]
fn import_checks_the_whole_file_skips_strangers_and_prints_what_it_lowers() {
    let mirror = Mirror::with_torrents(2);
    let [a, b, stranger] = [0, 1, 2].map(hash);
    let counts = || mirror.column("", "downloads");
    let (code, text) = mirror.import(&format!("{a}:29990423:1200\n{b}:29990423:35\n{stranger}:29990423:7\n"));
    assert!(code == 0 && text.contains(&format!("skipped 1 torrent that is not listed: {stranger}")), "{text}");
    assert!(!text.contains("Lowering"), "{text}");
    assert_eq!(counts(), json!([1200, 35]));
    let export = mirror.run("torrents --csv");

    for content in [format!("{a}|1\n{b}|2|3\n"), format!("{a}|1\n{a}|2\n"), format!("{stranger}|1\n"), String::new()] {
        assert_eq!(mirror.import(&content).0, 2, "{content}");
    }
    assert_eq!(counts(), json!([1200, 35]));
    let (_, text) = mirror.import(&format!("{a}|4\n{b}|36\n"));
    assert_eq!(text, format!("Lowering {a} from 1200 to 4.\nSet the downloads of 2 torrents.\n"));
    assert_eq!(mirror.import(&export).0, 0);
    assert_eq!(counts(), json!([1200, 35]));
}

#[test]
fn imported_hybrid_gets_the_greater_count_however_far_apart_its_hashes_are() {
    let mirror = Mirror::with_torrents(1100);
    let [v1, v2] = ["00", "ff"].map(|digits| digits.repeat(20));
    mirror.run(&format!("acl add allowed-torrents magnet:?xt=urn:btih:{v1}&xt=urn:btmh:1220{v2}{}", &v2[..24]));
    let others: String = (0..1100).map(|at| format!("{} 1\n", hash(at))).collect();
    assert_eq!(mirror.import(&format!("{v1} 70\n{others}{v2} 5\n")).0, 0);
    assert_eq!(mirror.column(&v1, "downloads"), json!([70]));
}

fn torrent_file(name: &str, other_keys: &str) -> String {
    format!("d4:infod6:lengthi7e4:name{}:{name}6:pieces0:e{other_keys}e", name.len())
}

#[test]
fn search_ignores_how_an_accent_is_composed() {
    let mirror = Mirror::start(Operator::new());
    for name in ["Cafe\u{301}.dmg", "CAF\u{c9}.iso", "cafeteria"] {
        mirror.write("it.torrent", torrent_file(name, ""));
        mirror.run("acl add allowed-torrents it.torrent");
    }
    for search in ["caf\u{e9}", "cafe\u{301}"] {
        assert_eq!(mirror.column(search, "name"), json!(["Cafe\u{301}.dmg", "CAF\u{c9}.iso"]));
    }
}

#[test]
#[ignore = "slow"]
fn torrent_with_a_web_seed_needs_no_seeder() {
    let mirror = Mirror::start(Operator::new());
    mirror.write("a.torrent", torrent_file("a", "8:url-list19:http://example.org/"));
    mirror.write("b.torrent", torrent_file("b", ""));
    mirror.run("acl add allowed-torrents a.torrent b.torrent");
    assert_eq!(mirror.column("--unseeded", "name"), json!(["b"]));
    assert_eq!(mirror.column("", "has_web_seed"), json!([true, false]));
    for hash in mirror.column("", "info_hash").as_array().unwrap() {
        let InfoHash(hash) = hash.as_str().unwrap().parse().unwrap();
        for event in ["&left=0", "&left=0&event=stopped"] {
            assert!(http::announce(mirror.node.http[0], &hash, 7000, event).is_served());
        }
    }
    let lost = || mirror.node.metrics().sum("tidings_torrents_without_seeder", &[]);
    assert_converges("lost seeders", 1.0, lost);

    mirror.write("a.torrent", torrent_file("a", ""));
    mirror.run("acl add allowed-torrents a.torrent");
    assert_eq!(mirror.column("--unseeded", "name"), json!(["a", "b"]));
    assert_converges("lost seeders", 2.0, lost);
}
