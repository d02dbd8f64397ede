//! Unwritable output streams and ignored signals.

use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use tidings_testkit::binary::command;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::wait_for;

use super::{responds, unique_address};

/// Builds a tracker command with debug logging.
fn serve(udp: SocketAddr) -> Command {
    let mut command = command(None);
    command.arg("serve").env("TIDINGS_LOG", "debug");
    let udp = format!("announce.udp_listen=[\"{udp}\"]");
    command.settings([&udp, "announce.http_listen=[]", "admin.listen=off", "node.data_dir=off"]);
    command
}

/// Announces, reloads, announces and stops.
#[track_caller]
fn assert_serves(child: Child, udp: SocketAddr) {
    let tracker = Process::adopt("the tracker", child, tempfile::tempfile().unwrap());
    tracker.wait_until("the tracker responds", || responds(udp));
    assert_eq!(Client::new(udp).announce(&leecher(1001)).leechers, 1);
    tracker.signal(Signal::HUP);
    assert_eq!(Client::new(udp).announce(&leecher(2)).leechers, 2);
    assert!(tracker.is_alive());
    tracker.shut_down();
}

#[test]
#[ignore = "slow"]
fn survives_closed_output_pipes() {
    let udp = unique_address(6969);
    let mut child = serve(udp).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop((child.stdout.take(), child.stderr.take()));
    assert_serves(child, udp);
}

#[test]
#[ignore = "slow"]
fn serves_while_the_reader_of_the_log_stalls() {
    let (_reader, mut writer) = std::io::pipe().unwrap();
    // Linux gives a pipe 16 pages.
    std::io::Write::write_all(&mut writer, &vec![b'\n'; 16 * procfs::page_size() as usize]).unwrap();
    let udp = unique_address(6971);
    assert_serves(serve(udp).stdout(Stdio::null()).stderr(writer).spawn().unwrap(), udp);
}

#[test]
#[ignore = "slow"]
fn survives_output_to_full_disk() {
    let full = || OpenOptions::new().write(true).open("/dev/full").unwrap();
    let udp = unique_address(6970);
    assert_serves(serve(udp).stdout(full()).stderr(full()).spawn().unwrap(), udp);
}

#[test]
#[ignore = "slow"]
fn repeated_probe_exits_on_broken_pipe() {
    let tracker = TrackerProcess::start(&[]);
    let target = format!("udp://{}", tracker.udp[0]);
    let mut child = command(None);
    child.args(["probe", "--target", &target, "--interval", "1s"]);
    let mut child = child.stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let status = wait_for("the probe ends", || child.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));
}

#[test]
#[ignore = "slow"]
fn unwritable_stdout_fails_command() {
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
    let output = command(None).arg("config").stdout(full).output();
    let (code, errors) = super::code_and_stderr(&output.unwrap());
    assert!(code == Some(1) && errors.starts_with("error: cannot write to standard output"), "{code:?} {errors}");
}

#[test]
#[ignore = "slow"]
fn ignores_unused_signals() {
    let tracker = TrackerProcess::start(&[]);
    for signal in [
        Signal::USR1,
        Signal::USR2,
        Signal::ALARM,
        Signal::VTALARM,
        Signal::PROF,
        Signal::IO,
        Signal::POWER,
        Signal::XFSZ,
        Signal::PIPE,
        Signal::WINCH,
    ] {
        tracker.signal(signal);
    }
    assert_eq!(Client::new(tracker.udp[0]).announce(&leecher(1001)).leechers, 1);
    assert!(tracker.is_alive());
    assert_eq!(tracker.terminate().code(), Some(0));
}
