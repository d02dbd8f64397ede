//! Accounting on a full disk, and across `kill -9`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;
use tidings_testkit::network::Network;
use tidings_testkit::wait::{wait_for, wait_until};

use super::{Site, passkey, target};

/// A small file system, which is unmounted on drop.
struct Disk(PathBuf);

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
#[ignore = "needs root, mount, umount"]
fn full_disk_is_reported_and_drops_no_credit() {
    let mut site = Site::start(Network::loopback(), &[], &[]);
    let disk = Disk(site.dir.path().join("eu-1"));
    fs::create_dir(&disk.0).unwrap();
    let mount = Command::new("mount").args(["-t", "tmpfs", "-o", "size=32m,mode=700", "tmpfs"]).arg(&disk.0).status();
    assert!(mount.unwrap().success());
    site.launch("eu-1", &[]);
    site.wait_ready();
    site.populate("eu-1", 1, 1);
    fs::write(disk.0.join("filler"), vec![1; 33 << 20]).unwrap_err();

    let mut uploaded = 0..;
    let reason = wait_for("the journal is full", || {
        site.failure("eu-1", &target(&passkey(1), 1, &format!("&uploaded={}", uploaded.next().unwrap())))
    });
    assert!(reason.contains("cannot record your announce"), "{reason}");
    assert_eq!(site.failure("eu-1", &target(&passkey(1), 1, "&uploaded=1000000&event=stopped")), None);
    assert!(site.metric("eu-1", "tidings_accounting_storage_errors_total", &[]) > 0.0);
    assert!(site.log("eu-1").contains("cannot write the accounting journal"));

    fs::remove_file(disk.0.join("filler")).unwrap();
    wait_until("the journal recovers", || site.log("eu-1").contains("writable again"));
    assert_eq!(site.failure("eu-1", &target(&passkey(1), 1, "&event=started")), None);
    assert_eq!(site.failure("eu-1", &target(&passkey(1), 1, "&uploaded=7")), None);
    site.signal("eu-1", Signal::KILL);
    site.launch("eu-1", &[]);
    site.wait_ready();
    assert_eq!(site.json("eu-1", "private user show 1")["totals"]["uploaded"], 1_000_007);
}
