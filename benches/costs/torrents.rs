//! The memory of long lists, and the time to list torrents with their counts.

use std::fs;
use std::path::Path;
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Result, ensure};
use tidings_common::clock::{Clock, SystemClock};
use tidings_protocol::InfoHash;
use tidings_testkit::binary::command;
use tidings_testkit::history;
use tidings_testkit::process::Run;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};

const BARE: usize = 1_400_000;
const NAMED: usize = 100_000;
const DAYS: u16 = 30;

fn start(dir: &Path) -> TrackerProcess {
    TrackerProcess::start(&[format!("node.data_dir={}", dir.join("data").display())])
}

fn run(node: &TrackerProcess, dir: &Path, arguments: &str) -> String {
    let arguments = format!("{arguments} --admin {} --token-file data/admin-token", node.admin);
    let output = command(None).current_dir(dir).args(arguments.split(' ')).outcome();
    assert_eq!(output.0, 0, "{arguments}: {}", output.1);
    output.1
}

/// Returns the resident memory in MB, once the node has returned what its start has freed.
fn resident(node: &TrackerProcess) -> f64 {
    sleep(Duration::from_secs(15));
    node.metrics().sum("process_resident_memory_bytes", &[]) / 1e6
}

/// Imports `count` random torrents, and stops the node.
fn import(dir: &Path, count: usize, line: fn(usize, InfoHash) -> String) -> Result<Vec<InfoHash>> {
    let hashes: Vec<_> = (0..count).map(|_| InfoHash(rand::random())).collect();
    fs::write(dir.join("list"), hashes.iter().enumerate().map(|(at, hash)| line(at, *hash)).collect::<String>())?;
    let node = start(dir);
    run(&node, dir, "acl import allowed-torrents list");
    ensure!(node.terminate().success(), "the node has failed");
    Ok(hashes)
}

pub fn run_all() -> Result<()> {
    let dir = tempfile::tempdir()?;
    import(dir.path(), BARE, |_, hash| format!("{hash}\n"))?;
    println!("a node with {BARE} bare hashes: {:.1} MB", resident(&start(dir.path())));

    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let hashes = import(dir, NAMED, |at, hash| {
        format!("magnet:?xt=urn:btih:{hash}&dn=distribution-{at}-amd64-netinst.iso&xl={at}\n")
    })?;
    history::invent(&dir.join("data"), &hashes, DAYS);
    let node = start(dir);
    println!("a node with {NAMED} named torrents and {DAYS} days of each: {:.1} MB", resident(&node));

    let client = Client::new(node.udp[0]);
    for (arguments, lines) in [
        ("--limit 50", 52),
        ("n-4712-", 2),
        ("--since 7d --sort downloads --limit 50", 52),
        ("--sort seeders --limit 50", 52),
        ("--csv", NAMED + 1),
        ("--reverse", NAMED + 1),
    ] {
        let began = SystemClock::start();
        let mut waits = Vec::new();
        let text = scope(|scope| {
            let listing = scope.spawn(|| run(&node, dir, &format!("torrents {arguments}")));
            while !listing.is_finished() {
                let sent = SystemClock::start();
                client.announce(&leecher(6881));
                waits.push(sent.uptime().since_start());
                sleep(Duration::from_millis(1));
            }
            listing.join().expect("the command works")
        });
        ensure!(text.lines().count() == lines, "torrents {arguments} has printed {} lines", text.lines().count());
        waits.sort();
        let p99 = waits[waits.len() * 99 / 100];
        println!(
            "torrents {arguments}: {:.0?}; p99 of the announces meanwhile: {p99:.1?}",
            began.uptime().since_start()
        );
    }
    Ok(())
}
