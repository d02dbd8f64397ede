//! Standard output and standard error that cannot be written, and signals that have to be ignored.

use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::tracker::TrackerProcess;
use tidings_testkit::udp_client::{Client, leecher};
use tidings_testkit::wait::{wait_for, wait_until};

use super::{Started, answers, own_address, set};

/// A tracker at this address that logs a lot.
fn serve(udp: SocketAddr) -> Command {
    let mut command = command(None);
    command.arg("serve").env("TIDINGS_LOG", "debug");
    let udp = format!("announce.udp=[\"{udp}\"]");
    set(&mut command, &[&udp, "announce.http=[]", "ops.listen=off"]);
    command
}

/// Announces, reloads, announces and stops.
#[track_caller]
fn works(child: Child, udp: SocketAddr) {
    let mut tracker = Started::watch(child, TempDir::new().unwrap());
    wait_until("the tracker answers", || {
        assert!(tracker.is_alive());
        answers(udp)
    });
    assert_eq!(Client::new(udp).announce(&leecher(1)).leechers, 1);
    tracker.signal(Signal::HUP);
    assert_eq!(Client::new(udp).announce(&leecher(2)).leechers, 2);
    assert!(tracker.is_alive());
    tracker.signal(Signal::TERM);
    assert_eq!(tracker.wait().code(), Some(0));
}

#[test]
fn a_tracker_outlives_the_reader_of_its_output() {
    let udp = own_address(6969);
    let mut child = serve(udp).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop((child.stdout.take(), child.stderr.take()));
    works(child, udp);
}

#[test]
fn a_tracker_serves_although_its_output_goes_to_a_full_disk() {
    let full = || OpenOptions::new().write(true).open("/dev/full").unwrap();
    let udp = own_address(6970);
    works(serve(udp).stdout(full()).stderr(full()).spawn().unwrap(), udp);
}

#[test]
fn a_repeated_probe_ends_with_the_reader_of_its_output() {
    let tracker = TrackerProcess::start(&[]);
    let target = format!("udp://{}", tracker.udp[0]);
    let mut child = command(None);
    child.args(["probe", "--target", &target, "--every", "1s"]);
    let mut child = child.stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let status = wait_for("the probe ends", || child.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));
}

#[test]
fn what_cannot_be_printed_is_an_error() {
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
    let output = command(None).arg("config").stdout(full).output();
    let (code, errors) = super::ended(&output.unwrap());
    assert!(code == Some(1) && errors.starts_with("error: cannot write to standard output"), "{code:?} {errors}");
}

#[test]
fn signals_without_a_meaning_do_not_end_a_tracker() {
    let mut tracker = TrackerProcess::start(&[]);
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
    assert_eq!(Client::new(tracker.udp[0]).announce(&leecher(1)).leechers, 1);
    assert!(tracker.is_alive());
    assert_eq!(tracker.terminate().code(), Some(0));
}
