//! Revoking a node ends its access.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use tidings_pki as pki;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::cluster;
use crate::hosts::{Host, form, token_in, wait_for_cluster};

#[test]
#[ignore = "slow"]
fn revoked_node_cannot_rejoin_and_never_serves_again() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    let token = token_in(&eu.succeed("cluster token create")).to_owned();
    let mut us = Host::new(&network, "us-1");
    us.join(&token);
    wait_for_cluster(&[&eu, &us]);

    let revoked = eu.succeed("cluster revoke us-1");
    let thief = Host::new(&network, "us-1");
    let (code, text) = thief.run(&thief.setup(&format!("join --token {token}")));
    assert!(code == 2 && text.contains("token was revoked"), "{revoked}{text}");
    let holders = eu.succeed("cluster certificates");
    assert!(holders.contains("eu-1") && !holders.contains("us-1"), "{holders}");

    us.wait_for_condition("is revoked, so");
    // As after a rotation of the gossip keys, nothing reaches the node any more.
    eu.kill();
    us.restart();
    assert!(us.announce(1, 1, "").unwrap().contains("out of service"), "a client that waits during the start");
    sleep(Duration::from_secs(8));
    assert!(us.run("private user add eve").1.contains("this node is revoked"));
    assert!(!us.is_ready());
    assert!(us.announce(1, 1, "").unwrap().contains("out of service"));
}

#[test]
#[ignore = "slow"]
fn restored_issuer_revokes_a_node_that_it_has_forgotten() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    let issued = eu.read("data/authority/issued");
    let mut us = Host::new(&network, "us-1");
    us.join(token_in(&eu.succeed("cluster token create")));
    wait_for_cluster(&[&eu, &us]);
    // A certificate records its time of issue in whole seconds.
    sleep(Duration::from_secs(1));
    eu.kill();
    fs::write(eu.path("data/authority/issued"), issued).unwrap();
    eu.start();
    wait_for_cluster(&[&eu, &us]);

    assert!(eu.run("cluster revoke us-1").1.contains("--force"));
    eu.succeed("cluster revoke us-1 --force");
    wait_until("the node is excluded", || eu.members_up() == 1 && !us.is_ready());
}

/// Asserts that the keys of a revoked node, which a thief has, get no link to `survivor`.
fn assert_stays_revoked(revoked: &mut Host<'_>, survivor: &Host<'_>) {
    survivor.wait_until_ready();
    let members = survivor.members_up();
    revoked.start();
    revoked.wait_for_condition("is revoked, so");
    assert_eq!(survivor.members_up(), members);
}

#[test]
#[ignore = "slow"]
fn revocation_outlives_the_issuer_and_a_restart() {
    let network = Network::loopback();
    let [mut eu, mut us, mut ap] = cluster(&network, ["eu-1", "us-1", "ap-1"]);
    ap.kill();
    eu.succeed("cluster revoke ap-1");
    wait_until("us-1 has the list", || us.read("log").contains("certificates_revoked"));
    eu.kill();
    us.terminate();
    us.start();
    assert_stays_revoked(&mut ap, &us);
}

#[test]
#[ignore = "slow"]
fn restored_issuer_recovers_later_revocations() {
    let network = Network::loopback();
    let [mut eu, mut us, mut ap] = cluster(&network, ["eu-1", "us-1", "ap-1"]);
    let backup = eu.back_up("tidings.backup");
    ap.kill();
    eu.succeed("cluster revoke ap-1");
    wait_until("us-1 has the list", || us.read("log").contains("certificates_revoked"));

    eu.lose_disk();
    eu.restore_and_start(backup.display());
    wait_until("the issuer knows", || !eu.succeed("cluster certificates").contains("ap-1"));
    // The issuer's own lists must carry the revocation from now on.
    us.kill();
    eu.kill();
    fs::remove_file(eu.path("data/revocation-lists")).unwrap();
    eu.start();
    assert_stays_revoked(&mut ap, &eu);
}

#[test]
#[ignore = "slow"]
fn rotation_changes_the_pseudonyms() {
    let network = Network::loopback();
    let mut eu = Host::new(&network, "eu-1");
    eu.init("--set events.enabled=true");
    let pseudonyms = |eu: &Host<'_>, count: usize| {
        tidings_testkit::http::announce(eu.addr(6969), &[1; 20], 7000 + count as u16, "");
        let read = || {
            let files = fs::read_dir(eu.path("data/events")).unwrap().map(|file| file.unwrap().path());
            let text: String = files.filter_map(|path| fs::read_to_string(path).ok()).collect();
            let events = text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
            events.filter_map(|event| event["client"].as_str().map(str::to_owned)).collect::<Vec<_>>()
        };
        wait_until("the event is written", || read().len() == count);
        read().into_iter().collect::<std::collections::BTreeSet<_>>().len()
    };
    eu.wait_until_ready();
    pseudonyms(&eu, 1);
    assert_eq!(pseudonyms(&eu, 2), 1);
    for _ in 0..3 {
        eu.succeed(&format!(
            "cluster keys rotate {} connection-ids --compromised",
            eu.path("data/authority").display()
        ));
    }
    eu.restart();
    eu.wait_until_ready();
    assert_eq!(pseudonyms(&eu, 3), 2);
}

#[test]
#[ignore = "slow"]
fn restored_issuer_recovers_later_keys_and_keeps_them_from_a_revoked_node() {
    let network = Network::loopback();
    // Nodes then fetch their keys every second.
    let [mut eu, us, mut ap] = form(&network, ["eu-1", "us-1", "ap-1"], "--set cluster.certificate_validity=20s");
    let backup = eu.back_up("tidings.backup");
    let keys =
        |host: &Host<'_>, dir: &str| ["gossip.keys", "read-token"].map(|name| host.read(&format!("data/{dir}/{name}")));
    let retired = keys(&ap, "keys");
    ap.kill();
    eu.succeed("cluster revoke ap-1");
    wait_until("us-1 has the list", || us.path("data/keys/crl.pem").exists());
    // The command would wait for us-1 after each step, and the certificate of ap-1 would expire meanwhile.
    let authority = eu.path("data/authority");
    for _ in 0..3 {
        pki::with_dir(&authority, || pki::rotate(&authority, pki::RotatedKey::Gossip, None, pki::DAY)).unwrap();
    }
    fs::write(eu.path("data/authority/eu-1/read-token"), "5a".repeat(32) + "\n").unwrap();
    let current = keys(&eu, "authority/eu-1");
    wait_until("us-1 has the new keys", || keys(&us, "keys") == current);

    eu.lose_disk();
    eu.restore_and_start(backup.display());
    ap.start();
    wait_until("the issuer has the new keys", || {
        assert_eq!(keys(&us, "keys"), current, "us-1 has gone back");
        keys(&eu, "authority/eu-1") == current
    });
    wait_until("ap-1 is refused", || ap.read("log").contains("is revoked"));
    assert_eq!(keys(&ap, "keys"), retired);
    wait_until("the others are a cluster again", || us.members_up() == 2 && eu.members_up() == 2);
}
