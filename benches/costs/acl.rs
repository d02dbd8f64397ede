//! CPU and memory cost of rate limits and large lists.

use std::io::{BufWriter, Write};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tempfile::{NamedTempFile, TempDir};
use tidings_config::{RateLimit, Settings};
use tidings_testkit::binary::command;
use tidings_testkit::comparison::{Comparison, Variant};
use tidings_testkit::figures::{Figures, choose, cores};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;
use tidings_tracker::access::{Access, Admission, ClientRequest, Emergency, FileLists, Operation};

const LIST_LENGTH: usize = 5_000_000;

/// A list of random info hashes for `tidings acl import`.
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

/// Imports a list into a new data directory.
fn imported_dir(list: &NamedTempFile) -> TempDir {
    let dir = TempDir::new().unwrap();
    let tracker = TrackerProcess::start(&[format!("node.data_dir={}", dir.path().display())]);
    let mut import = command(None);
    import.args(["acl", "import", "denied-torrents"]).arg(list.path()).args(["--reason", "a test", "--admin"]);
    import.arg(tracker.admin.to_string()).arg("--token-file").arg(dir.path().join("admin-token"));
    let output = import.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    tracker.terminate();
    dir
}

#[test]
#[ignore = "acceptance"]
fn large_list_fits_memory_budget() {
    let [with, without] = [imported_dir(&deny_list(LIST_LENGTH)), TempDir::new().unwrap()];
    let memory = |dir: &TempDir| TrackerProcess::start(&[format!("node.data_dir={}", dir.path().display())]).memory().0;
    let list = memory(&with).saturating_sub(memory(&without));
    let mut figures = Figures::default();
    let value = format!("{:.1} MB", list as f64 / 1e6);
    figures.check("memory of a list", value, "≤ 100 MB", list <= 100_000_000);
    figures.assert_passed();
}

/// Measures the RSS of the test process, so it must not run beside other tests.
#[test]
#[ignore = "slow"]
fn forged_addresses_take_no_memory() {
    let settings = Settings {
        rate_limit: RateLimit { exempt_networks: Vec::new(), ..RateLimit::default() },
        ..Settings::default()
    };
    let access = Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings)));
    let resident = || procfs::process::Process::myself().unwrap().status().unwrap().vmrss.unwrap() * 1024;
    let count = choose(2_000_000u32, 100_000_000);
    let is_admitted = |number: u32| {
        // Each address once, in random order, a million a second.
        let client = IpAddr::from(number.wrapping_mul(0x9E37_79B1).to_be_bytes());
        Admission::new(&access, Duration::from_micros(number.into()))
            .check(&ClientRequest { ip: client, operation: Operation::Connect })
            .is_ok()
    };
    let warmup = (0..100_000).filter(|number| is_admitted(*number)).count();
    let before = resident();
    let served = warmup + (100_000..count).filter(|number| is_admitted(*number)).count();
    let grown = resident().saturating_sub(before);
    println!("{served} of {count} forged connects were within their limits");
    let mut figures = Figures::default();
    let value = format!("{grown} bytes");
    figures.check(&format!("RSS growth from {count} forged addresses"), value, "≤ 1 MB", grown <= 1_000_000);
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn limits_and_lists_cost_little_cpu() {
    let list = deny_list(LIST_LENGTH);
    let listed = imported_dir(&list);
    let empty = TempDir::new().unwrap();
    let unlimited =
        ["rate_limit.connects_per_second=0", "rate_limit.announces_per_second=0", "rate_limit.scrapes_per_second=0"];
    // The load stays below these limits, but every request still pays for the lookup.
    let limited = [
        "rate_limit.exempt_networks=[]",
        "rate_limit.connects_per_second=10000",
        "rate_limit.announces_per_second=10000",
        "rate_limit.burst=3600s",
    ];
    let comparison = Comparison {
        baseline: (&empty, &unlimited[..]),
        variants: vec![Variant {
            name: "with limits and a deny list",
            config: (&listed, &limited),
            min_ratio: Some(0.97),
        }],
        population: "--swarms 100000 --peers 500000 --sources 4096",
        rounds: 9,
        turns: 10,
    };
    let start = |(dir, limits): &(&TempDir, &[&str])| {
        let dir = format!("node.data_dir={}", dir.path().display());
        let settings = [&["announce.threads=1", "node.snapshot_interval=3600s", &dir], *limits].concat();
        TrackerProcess::start_with(cores()[0], &Vec::from_iter(settings.into_iter().map(str::to_owned)), &[])
    };
    let mut figures = Figures::default();
    comparison.run(&mut figures, start, |_, _, _| {});

    // During a reload, both the old and the new list are in memory.
    let listed = ["acl.mode=deny".to_owned(), format!("acl.torrents_file={}", list.path().display())];
    let tracker = TrackerProcess::start_with(cores()[0], &listed, &[]);
    let before = tracker.memory().0;
    tracker.signal(rustix::process::Signal::HUP);
    wait_until("the list is reloaded", || tracker.log().contains("access lists"));
    let (after, peak) = tracker.memory();
    println!("RSS in bytes: {before} before a reload, {after} after, {peak} at peak");
    figures.assert_passed();
}
