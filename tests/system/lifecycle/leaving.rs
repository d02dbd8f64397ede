//! What a node that leaves may give up, and what it must not leave behind.

use std::fs;

use tidings_testkit::http;
use tidings_testkit::network::Network;

use crate::hosts::{Host, form};

const HASH: [u8; 20] = [1; 20];

fn snapshots(host: &Host<'_>) -> usize {
    let files = fs::read_dir(host.path("data/snapshot")).unwrap();
    files.filter(|file| file.as_ref().unwrap().file_name().to_string_lossy().contains(".snap")).count()
}

#[test]
#[ignore = "slow"]
fn issuer_leaves_only_once_a_backup_has_its_current_ca() {
    let network = Network::loopback();
    let [eu, _us] = form(&network, ["eu-1", "us-1"], "");
    let assert_stays = |case: &str| {
        let (code, text) = eu.run("cluster leave");
        assert!(code == 1 && text.contains("no backup has its current CA"), "{case}: {text}");
        assert!(http::announce(eu.addr(6969), &HASH, 6881, "").is_served());
    };
    assert_stays("no backup");
    let without_keys = format!("--admin {} --token-file {}", eu.addr(7070), eu.path("data/admin-token").display());
    eu.succeed(&format!("cluster backup {} {without_keys}", eu.path("tables.backup").display()));
    assert_stays("a backup without keys");
    eu.back_up("data/inside.backup");
    assert_stays("a backup in the data directory");
    eu.back_up("tidings.backup");
    eu.succeed(&format!("cluster keys rotate {} authority", eu.path("data/authority").display()));
    assert_stays("a backup of the previous CA");
    eu.back_up("tidings.backup");
    eu.succeed("cluster leave");
}

#[test]
#[ignore = "slow"]
fn node_that_leaves_deletes_only_the_snapshots_that_another_has_confirmed() {
    let network = Network::loopback();
    let [mut eu, mut us] = form(&network, ["eu-1", "us-1"], "");
    assert!(http::announce(us.addr(6969), &HASH, 6881, "").is_served());
    fs::write(us.path("data/snapshot/owner-0.snap.corrupt-9999999999999"), "addresses").unwrap();
    assert!(snapshots(&us) > 1);
    us.succeed("cluster leave");
    assert_eq!(snapshots(&us), 0, "they are gone when the command returns");
    us.wait_for_exit();
    assert_eq!(snapshots(&us), 0);
    assert!(fs::read_dir(us.path("data/tables")).unwrap().count() > 1);
    let peers = |host: &Host<'_>| http::scrape(host.addr(6969), &[HASH])[0].iter().sum::<u32>();
    assert_eq!(peers(&eu), 1);

    // Nobody is left to confirm the peers of the last node.
    eu.back_up("tidings.backup");
    eu.succeed("cluster leave");
    eu.wait_for_exit();
    eu.start();
    eu.wait_until_ready();
    assert_eq!(peers(&eu), 1);
}
