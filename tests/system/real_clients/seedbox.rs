//! A seedbox starts and stops thousands of torrents at once, under the default rate limits.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::binary::binary;
use tidings_testkit::figures::Figures;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::wait::{assert_converges, wait_until};

use super::client::PYTHON;

const TORRENTS: u32 = 5_000;
const TIME_LIMIT: Duration = Duration::from_secs(60);
/// In bytes. The kernel caps it at `net.core.rmem_max`.
const LARGE_RECEIVE_BUFFER: u32 = 4 << 20;
/// Python with libtorrent 2.1, from `tests/setup clients`.
const PYTHON_LIBTORRENT_2_1: &str = "libtorrent_python";

#[test]
#[ignore = "needs libtorrent"]
fn debian_libtorrent_over_http() {
    start_and_stop(PYTHON, "http", false);
}

#[test]
#[ignore = "acceptance"]
fn over_http() {
    start_and_stop(PYTHON_LIBTORRENT_2_1, "http", false);
}

#[test]
#[ignore = "acceptance"]
fn over_udp() {
    start_and_stop(PYTHON_LIBTORRENT_2_1, "udp", false);
}

#[test]
#[ignore = "acceptance"]
fn over_udp_in_emergency_mode() {
    start_and_stop(PYTHON_LIBTORRENT_2_1, "udp", true);
}

/// libtorrent 2.1.1 drops most replies to its own burst, and sends `stopped` only for torrents that got one.
#[test]
#[ignore = "acceptance"]
fn over_udp_with_default_buffer_leaves_only_unacknowledged_peers() {
    let directory = tempfile::tempdir().unwrap();
    let tracker = TrackerProcess::start(&["rate_limit.exempt_networks=[]".into()]);
    let url = format!("udp://{}/announce", tracker.udp[0]);
    let client = Process::start("seedbox", seedbox(PYTHON_LIBTORRENT_2_1, &url, directory.path()));
    let mut figures = Figures::default();
    check_peers(&mut figures, &tracker, "peers after the start", TORRENTS);

    client.signal(Signal::TERM);
    let count = || client.log().lines().find_map(|line| line.strip_prefix("paused with ")?.parse::<u32>().ok());
    wait_until("the client is paused", || count().is_some());
    let acknowledged = count().unwrap();
    figures.check("replies that the client received", acknowledged, "> 0", acknowledged > 0);
    check_peers(&mut figures, &tracker, "peers after the stop", TORRENTS - acknowledged);
    figures.assert_passed();
}

fn seedbox(python: &str, url: &str, directory: &Path) -> Command {
    let mut command = Command::new(python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/real_clients/seedbox.py"));
    command.arg(url).arg(TORRENTS.to_string()).arg(directory);
    command
}

fn start_and_stop(python: &str, scheme: &str, emergency: bool) {
    let directory = tempfile::tempdir().unwrap();
    let token = directory.path().join("admin-token");
    let settings = ["rate_limit.exempt_networks=[]".into(), format!("admin.token_file={}", token.display())];
    let tracker = TrackerProcess::start(&settings);
    if emergency {
        start_emergency_mode(&tracker, &token);
    }
    let address = if scheme == "udp" { tracker.udp[0] } else { tracker.http[0] };
    let mut command = seedbox(python, &format!("{scheme}://{address}/announce"), directory.path());
    command.arg(LARGE_RECEIVE_BUFFER.to_string());
    let client = Process::start("seedbox", command);

    let mut figures = Figures::default();
    check_peers(&mut figures, &tracker, "peers after the start", TORRENTS);
    let has_all_replies = || client.log().contains(&format!("acknowledged {TORRENTS}\n"));
    wait_until("the client has all replies; UDP needs net.core.rmem_max of 4 MiB", has_all_replies);
    figures.note("client", client.log().lines().next().unwrap());
    client.signal(Signal::TERM);
    check_peers(&mut figures, &tracker, "peers after the stop", 0);
    figures.assert_passed();
}

fn start_emergency_mode(tracker: &TrackerProcess, token: &Path) {
    let mut command = Command::new(binary());
    command.args(format!("cluster emergency start --for 10m --reason test --admin {}", tracker.admin).split(' '));
    command.arg("--token-file").arg(token).succeed();
    assert_eq!(tracker.metrics().sum("tidings_emergency_mode", &[]), 1.0);
}

/// Waits until the tracker has `expected` peers, and records how long that took.
fn check_peers(figures: &mut Figures, tracker: &TrackerProcess, name: &str, expected: u32) {
    let start = Instant::now();
    assert_converges(name, expected, || tracker.metrics().sum("tidings_peers", &[]) as u32);
    figures.within(&format!("time until {expected} {name}"), start.elapsed(), TIME_LIMIT);
}
