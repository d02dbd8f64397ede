//! The backup of a closed trial, merged into other trackers with `--force`.

use std::fs;
use std::path::PathBuf;

use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use crate::hosts::{Host, form, token_in};

const LISTED: [u8; 20] = [1; 20];
const STRANGER: [u8; 20] = [2; 20];

fn back_up_closed_trial(trial: &Host<'_>) -> PathBuf {
    trial.wait_until_ready();
    trial.succeed(&format!("acl add allowed-torrents {}", hex::encode(LISTED)));
    trial.succeed("config set acl.mode=allow announce.max_numwant=7");
    trial.back_up("backup")
}

fn serves(host: &Host<'_>, info_hash: &[u8; 20]) -> bool {
    host.wait_until_ready();
    http::announce(host.addr(6969), info_hash, 6881, "").is_served()
}

#[track_caller]
fn assert_merged_and_open(host: &Host<'_>) {
    wait_until("the list is merged", || host.run("acl export allowed-torrents").1.contains(&hex::encode(LISTED)));
    assert!(serves(host, &STRANGER), "{} has closed", host.id);
    assert!(!host.succeed("config show announce.max_numwant").contains("was stored by"));
}

#[test]
#[ignore = "slow"]
fn foreign_backup_changes_no_setting_of_a_cluster_with_lists_or_peers() {
    let network = Network::loopback();
    let [trial] = form(&network, ["ap-1"], "");
    let arguments = format!("{} --force", back_up_closed_trial(&trial).display());

    let [mut with_peers] = form(&network, ["eu-1"], "");
    assert!(serves(&with_peers, &STRANGER));
    with_peers.terminate();
    with_peers.restore_and_start(&arguments);
    assert_merged_and_open(&with_peers);

    // The host that restores has only just joined, so its own disk is blank.
    let [with_lists] = form(&network, ["us-1"], "");
    with_lists.succeed(&format!("acl add denied-torrents {}", "03".repeat(20)));
    let mut joiner = Host::new(&network, "us-2");
    joiner.succeed(&joiner.setup(&format!("join --token {}", token_in(&with_lists.succeed("cluster token create")))));
    joiner.restore_and_start(&arguments);
    assert_merged_and_open(&joiner);
    assert_merged_and_open(&with_lists);
}

#[test]
#[ignore = "slow"]
fn blank_node_takes_the_closure_of_a_foreign_backup() {
    let network = Network::loopback();
    let [trial] = form(&network, ["ap-1"], "");
    let backup = back_up_closed_trial(&trial);
    let [mut blank] = form(&network, ["eu-1"], "");
    blank.terminate();
    blank.restore_and_start(format!("{} --force", backup.display()));
    assert!(serves(&blank, &LISTED));
    assert!(!serves(&blank, &STRANGER));
}

#[test]
#[ignore = "slow"]
fn foreign_settings_file_does_not_replace_the_defaults_of_a_tracker_with_data() {
    let network = Network::loopback();
    let [trial] = form(&network, ["ap-1"], "--set acl.mode=allow");
    let backup = back_up_closed_trial(&trial);
    let [mut own] = form(&network, ["eu-1"], "");
    own.succeed(&format!("acl add denied-torrents {}", "03".repeat(20)));
    own.terminate();
    let defaults = format!("[node]\ndata_dir = {:?}\n", own.path("data"));
    fs::write(own.path("etc/tidings.toml"), &defaults).unwrap();
    // Otherwise, a restore with the trial's settings would only fail at the lock of the trial's directory.
    drop(trial.node);
    own.succeed(&format!("cluster restore {} --force", backup.display()));
    assert_eq!(own.read("etc/tidings.toml"), defaults);
}
