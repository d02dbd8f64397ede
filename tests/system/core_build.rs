//! A binary without the optional features, which `tests/run --full` builds as `tidings-core`.

use std::path::PathBuf;

use tidings_testkit::binary::directory_of;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::Network;
use tidings_testkit::process::Process;

use crate::private::passkey;

fn core_binary() -> PathBuf {
    directory_of("tidings-core").unwrap().join("tidings-core")
}

#[test]
#[ignore = "needs tidings-core"]
fn replica_takes_over_from_a_killed_owner() {
    crate::smoke::kill_an_owner(core_binary());
}

#[test]
#[ignore = "needs tidings-core"]
fn refuses_the_settings_of_features_and_private_data() {
    let mut cluster = Cluster::private(Network::loopback(), &["eu-1"], &[]);
    cluster.populate("eu-1", 1, 1);
    cluster.stop("eu-1");

    for (setting, error) in [
        ("private.enabled=true", "--features private"),
        ("announce.webtorrent=true", "--features webtorrent"),
        ("events.enabled=true", "--features events"),
        ("private.enabled=false", "holds a private tracker"),
    ] {
        let mut command = cluster.network.command("eu", &core_binary());
        command.args(["--set", setting, "--set", &format!("node.data_dir={}", cluster.data_dir("eu-1").display())]);
        let node = Process::start("tidings-core", command);
        assert_eq!(node.wait().code(), Some(2), "{setting}");
        assert!(node.log().contains(error), "{}", node.log());
    }

    cluster.launch_nodes(&["eu-1"]);
    cluster.wait_for_access("eu-1", &passkey(1), 1);
}
