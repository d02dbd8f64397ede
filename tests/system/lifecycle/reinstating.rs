//! Removals that one node undoes from a backup, for the whole cluster.

use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::cluster;
use crate::hosts::wait_for_cluster;

#[test]
#[ignore = "slow"]
fn reinstated_users_reach_all_nodes_but_undo_no_rotation() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    let backup = eu.back_up("tidings.backup");
    eu.succeed("private user remove 1");
    wait_until("us-1 has the removal", || us.announce(1, 1, "").is_some());

    // Neither node hears of the other's change to the second user. Whether the commands say so does not matter here.
    us.kill();
    eu.run("private user remove 2");
    eu.kill();
    us.start();
    us.wait_until_ready();
    us.run("private user rotate 2");
    assert!(us.announce(2, 1, "").is_some());

    let output = eu.succeed(&format!("cluster restore {} --reinstate", backup.display()));
    assert!(output.contains("Reinstated 2 entries of users"), "{output}");
    eu.start();
    wait_for_cluster(&[&eu, &us]);
    for host in [&eu, &us] {
        wait_until("the first user is back", || host.announce(1, 1, "").is_none());
        wait_until("the replaced passkey is refused", || host.announce(2, 1, "").is_some());
        host.succeed("private user show user2");
    }
}
