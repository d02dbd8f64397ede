//! What limits and a long list cost: replies per CPU second. The quick form only checks that it works; `tests/acceptance access`
//! measures.

use std::io::{BufWriter, Write};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tempfile::{NamedTempFile, TempDir};
use tidings_common::config::{Clients, Settings};
use tidings_node::access::{Access, Emergency, FileLists, RequestKind};
use tidings_testkit::binary::command;
use tidings_testkit::compared::{Compared, median, move_to_core};
use tidings_testkit::figures::{Figures, choose, cores};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

/// How often each tracker is measured in a round.
const TURNS: usize = 10;

/// A list of random info hashes for `tidings list import`.
fn deny_list(count: usize) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    let mut out = BufWriter::new(file.reopen().unwrap());
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..count {
        let mut hash = [0; 20];
        random.fill_bytes(&mut hash);
        writeln!(out, "{}", hex::encode(hash)).unwrap();
    }
    out.flush().unwrap();
    file
}

/// The data directory of a tracker that has imported this list.
fn given(list: &NamedTempFile) -> TempDir {
    let dir = TempDir::new().unwrap();
    let tracker = TrackerProcess::start(&[format!("node.data_dir={}", dir.path().display())]);
    let mut import = command(None);
    import.args(["list", "import", "denied-torrents"]).arg(list.path()).args(["--reason", "a test", "--ops"]);
    import.arg(tracker.ops.to_string()).arg("--token-file").arg(dir.path().join("ops-token"));
    let output = import.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    tracker.terminate();
    dir
}

#[test]
fn a_long_list_takes_little_memory() {
    let [with, without] = [given(&deny_list(choose(1000, 5_000_000))), TempDir::new().unwrap()];
    let memory = |dir: &TempDir| TrackerProcess::start(&[format!("node.data_dir={}", dir.path().display())]).memory().0;
    let list = memory(&with).saturating_sub(memory(&without));
    let mut figures = Figures::default();
    let value = format!("{:.1} MB", list as f64 / 1e6);
    figures.row("memory of a list", value, "≤ 100 MB", list <= 100_000_000);
    figures.verdict();
}

/// Forged addresses must not fill the memory of a node.
#[test]
fn forged_addresses_take_no_memory() {
    let settings = Settings { clients: Clients { exempt: Vec::new(), ..Clients::default() }, ..Settings::default() };
    let access = Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings)));
    let resident = || procfs::process::Process::myself().unwrap().status().unwrap().vmrss.unwrap() * 1024;
    let (lists, count) = (access.all_lists(), choose(2_000_000u32, 100_000_000));
    let ask = |number: u32| {
        // Each address once, in random order, a million a second.
        let client = IpAddr::from(number.wrapping_mul(0x9E37_79B1).to_be_bytes());
        access.admit(&lists, RequestKind::Connect, client, Duration::from_micros(number.into())).is_ok()
    };
    let began = (0..100_000).filter(|number| ask(*number)).count();
    let before = resident();
    let served = began + (100_000..count).filter(|number| ask(*number)).count();
    let grown = resident().saturating_sub(before);
    println!("{served} of {count} forged connects were within their limits");
    let mut figures = Figures::default();
    let value = format!("{grown} bytes");
    figures.row(&format!("memory that {count} forged addresses take"), value, "≤ 1 MB", grown <= 1_000_000);
    figures.verdict();
}

#[test]
fn limits_and_a_long_list_cost_little() {
    let (seconds, cores, count) = (choose(1, 2), cores(), choose(1000, 5_000_000));
    move_to_core(cores[1]);
    let list = deny_list(count);
    let population = choose("--swarms 100 --peers 2000 --sources 256", "--swarms 100000 --peers 500000 --sources 4096");
    let base = |dir: &TempDir| {
        let dir = format!("node.data_dir={}", dir.path().display());
        vec!["announce.threads=1".to_owned(), "node.snapshot_interval=3600".to_owned(), dir]
    };
    let [listed, empty] = [given(&list), TempDir::new().unwrap()];
    let off = || {
        let unlimited = ["clients.connects=0", "clients.announces=0", "clients.scrapes=0"];
        [base(&empty), unlimited.map(str::to_owned).into()].concat()
    };
    let on = || {
        // The clients of the load are not exempt, but stay below their limits, which still have to be looked up.
        let limited = ["clients.exempt=[]", "clients.connects=10000", "clients.announces=10000", "clients.burst=3600"];
        [base(&listed), limited.map(str::to_owned).into()].concat()
    };
    let mut ratios = Vec::new();
    for round in 0..choose(1, 9) {
        let start = |settings: Vec<String>| TrackerProcess::start_with(cores[0], &settings, &[]);
        let trackers = if round % 2 == 0 {
            [start(off()), start(on())]
        } else {
            let last = start(on());
            [start(off()), last]
        };
        let mut compared = trackers.map(|tracker| Compared::new(tracker, cores[1], population, seconds));
        for turn in 0..choose(1, TURNS) {
            for at in 0..2 {
                compared[(turn + at) % 2].measure(cores[1], population, seconds);
            }
        }
        let [plain, full] = compared.each_ref().map(Compared::rate);
        println!("round {round}: {plain:.0} replies per CPU second without, {full:.0} with limits and list");
        ratios.push(full / plain);
    }

    // During a reload, both the old and the new list are in memory.
    let listed = ["access_list.mode=deny".to_owned(), format!("access_list.path={}", list.path().display())];
    let tracker = TrackerProcess::start_with(cores[0], &listed, &[]);
    let before = tracker.memory().0;
    tracker.signal(rustix::process::Signal::HUP);
    wait_until("the list is read again", || tracker.log().contains("access lists"));
    std::thread::sleep(Duration::from_secs(1));
    println!("memory {before} bytes before a reload, {} after it, {} at most", tracker.memory().0, tracker.memory().1);

    println!("against both off, round by round: {ratios:.3?}");
    let ratio = median(ratios);
    let mut figures = Figures::default();
    let share = format!("{ratio:.3}");
    figures.timing("replies per CPU second with limits and a deny list", share, "≥ 0.97 of both off", ratio >= 0.97);
    figures.verdict();
}
