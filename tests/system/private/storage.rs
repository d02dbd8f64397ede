//! Accounting on a full disk, and across `kill -9`.

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::disk::Disk;
use tidings_testkit::network::Network;
use tidings_testkit::wait::{wait_for, wait_until};

use super::{passkey, target};

#[test]
#[ignore = "needs root, mount, umount"]
fn full_disk_is_reported_and_drops_no_credit() {
    let mut cluster = Cluster::private(Network::loopback(), &[], &[]);
    let disk = Disk::tmpfs(cluster.data_dir("eu-1"), 32 << 20);
    cluster.launch("eu-1", &[]);
    cluster.wait_ready();
    cluster.populate("eu-1", 1, 1);
    disk.fill();

    let mut uploaded = 0..;
    let reason = wait_for("the journal is full", || {
        cluster.failure("eu-1", &target(&passkey(1), 1, &format!("&uploaded={}", uploaded.next().unwrap())))
    });
    assert!(reason.contains("cannot record your announce"), "{reason}");
    assert_eq!(cluster.failure("eu-1", &target(&passkey(1), 1, "&uploaded=1000000&event=stopped")), None);
    assert!(cluster.metric("eu-1", "tidings_accounting_storage_errors_total", &[]) > 0.0);
    assert!(cluster.log("eu-1").contains("cannot write the accounting journal"));

    disk.free();
    wait_until("the journal recovers", || cluster.log("eu-1").contains("writable again"));
    assert_eq!(cluster.failure("eu-1", &target(&passkey(1), 1, "&event=started")), None);
    assert_eq!(cluster.failure("eu-1", &target(&passkey(1), 1, "&uploaded=7")), None);
    cluster.signal("eu-1", Signal::KILL);
    cluster.launch("eu-1", &[]);
    cluster.wait_ready();
    assert_eq!(cluster.json("eu-1", "private user show 1")["totals"]["uploaded"], 1_000_007);
}
