//! CPU and memory cost of rate limits and large lists.

use std::io::{BufWriter, Write};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tempfile::{NamedTempFile, TempDir};
use tidings_testkit::binary::command;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::wait_until;

use crate::comparison::{Comparison, POPULATION, Variant};
use crate::processes::start_tracker;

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

fn start(dir: &TempDir, settings: &[&str]) -> TrackerProcess {
    let data_dir = format!("node.data_dir={}", dir.path().display());
    start_tracker(&[&["node.snapshot_interval=3600s", &data_dir], settings].concat())
}

/// Imports a list into a new data directory.
fn imported_dir(list: &NamedTempFile) -> TempDir {
    let dir = TempDir::new().unwrap();
    let tracker = start(&dir, &[]);
    let mut import = command(None);
    import.args(["acl", "import", "denied-torrents"]).arg(list.path()).args(["--reason", "a bench", "--admin"]);
    import.arg(tracker.admin.to_string()).arg("--token-file").arg(dir.path().join("admin-token"));
    let output = import.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    tracker.terminate();
    dir
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

pub fn run(rounds: usize) {
    let list = deny_list(LIST_LENGTH);
    let listed = imported_dir(&list);
    let empty = TempDir::new().unwrap();
    let [with, without] = [&listed, &empty].map(|dir| start(dir, &[]).memory().0);
    println!("memory of a list of {LIST_LENGTH} torrents: {}", megabytes(with.saturating_sub(without)));
    measure_reload(&list);

    let unlimited = ["rate_limit.requests_per_second=0"];
    // The load stays below these limits, but every request still pays for the lookup.
    let limited = ["rate_limit.exempt_networks=[]", "rate_limit.requests_per_second=10000"];
    let population = format!("{POPULATION} --sources 4096");
    let comparison = Comparison {
        baseline: (&empty, &unlimited[..]),
        variants: vec![Variant { name: "with limits and a deny list", config: (&listed, &limited[..]) }],
        population: &population,
        rounds,
        turns: 10,
    };
    comparison.run(|(dir, limits)| start(dir, limits), |_, _, _| {});
}

/// During a reload, both the old and the new list are in memory.
fn measure_reload(list: &NamedTempFile) {
    let tracker = start_tracker(&["acl.mode=deny", &format!("acl.torrents_file={}", list.path().display())]);
    let (before, _) = tracker.memory();
    tracker.signal(rustix::process::Signal::HUP);
    wait_until("the list is reloaded", || tracker.log().contains("access lists"));
    let (after, peak) = tracker.memory();
    let [before, after, peak] = [before, after, peak].map(megabytes);
    println!("memory with the list in a file: {before} before a reload, {after} after, {peak} at peak");
}
