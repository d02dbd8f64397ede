//! systemd notifications and the unit file.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::wait::wait_until;

use super::{responds, unique_address};

const UNIT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/systemd/tidings.service");

#[test]
#[ignore = "slow"]
fn notifies_start_reload_and_stop() {
    let dir = TempDir::new().unwrap();
    let [socket, blocked] = ["notify", "blocked.txt"].map(|name| dir.path().join(name));
    fs::write(&blocked, "203.0.113.0/24\n").unwrap();
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let notification = || {
        let mut bytes = [0; 4096];
        let length = manager.recv(&mut bytes).expect("a notification");
        String::from_utf8(bytes[..length].to_vec()).unwrap()
    };
    let other_than_watchdog = || std::iter::repeat_with(notification).find(|text| text.trim() != "WATCHDOG=1").unwrap();

    let udp = unique_address(6971);
    let mut command = command(None);
    command.arg("serve").env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", "900000");
    let [listen, blocked_setting] =
        [format!("announce.udp_listen=[\"{udp}\"]"), format!("acl.blocked_networks_file={}", blocked.display())];
    command.settings([&listen, &blocked_setting, "announce.http_listen=[]", "admin.listen=off", "node.data_dir=off"]);
    let tracker = Process::adopt("the tracker", command.spawn().unwrap(), tempfile::tempfile().unwrap());
    assert!(notification().contains("FDSTORE=1\n"), "sockets must be stored first");
    let started = notification();
    assert!(started.contains("READY=1\n") && started.contains("STATUS=serving clients"), "{started}");
    wait_until("it responds", || responds(udp));
    wait_until("the watchdog is fed", || notification().trim() == "WATCHDOG=1");

    tracker.signal(Signal::HUP);
    let reloading = other_than_watchdog();
    assert!(reloading.contains("RELOADING=1\n") && reloading.contains("MONOTONIC_USEC="), "{reloading}");
    let reloaded = other_than_watchdog();
    assert!(reloaded.contains("READY=1\n") && !reloaded.contains("failed"), "{reloaded}");

    fs::write(&blocked, "example.org\n").unwrap();
    tracker.signal(Signal::HUP);
    other_than_watchdog();
    let kept = other_than_watchdog();
    assert!(kept.contains("READY=1\n") && kept.contains("blocked.txt:1: expected a network"), "{kept}");

    tracker.signal(Signal::TERM);
    assert!(other_than_watchdog().contains("STOPPING=1\n"));
    assert_eq!(tracker.wait().code(), Some(0));
}

/// Exposure ranges from 0 to 10, and `--threshold` is in tenths.
#[test]
#[ignore = "needs systemd-analyze"]
fn unit_is_valid_with_low_exposure() {
    let copy = TempDir::new().unwrap();
    let unit = copy.path().join("tidings.service");
    let installed = fs::read_to_string(UNIT).unwrap().replace("/usr/bin/tidings", "/bin/true");
    fs::write(&unit, installed).unwrap();
    // Only the package installs the manual pages; tests/deploy/package checks them.
    for arguments in [&["verify", "--man=no"][..], &["security", "--offline=true", "--threshold=19", "--no-pager"]] {
        let output = Command::new("systemd-analyze").args(arguments).arg(&unit).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&text));
    }
}
