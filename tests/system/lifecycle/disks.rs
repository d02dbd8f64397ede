//! Replaced disks, lost files, backups and a lost issuer.

use std::time::Duration;
use std::{fs, thread};

use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::choose;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::wait::wait_until;

use super::{MB, USERS, assert_totals, bounds, cluster};
use crate::hosts::{Host, token_in, wait_for_cluster};

const TOTAL: u64 = USERS as u64 * MB;

#[test]
#[ignore = "needs root, ip"]
fn replacing_one_node_after_the_other_keeps_the_totals() {
    let slow = Wan { bandwidth: Some(choose(250_000, 500_000)), ..Wan::round_trip_millis(20) };
    let network = Network::wan(&[("eu", "us", Wan::round_trip_millis(20))]);
    let mut hosts = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    let seeds = format!("--seed {} --seed {}", hosts[0].addr(7071), hosts[1].addr(7071));
    let bootstrap = |host: &mut Host<'_>| {
        fs::write(host.path("secret"), "5a".repeat(32)).unwrap();
        let flags = format!("--secret-file {} {seeds} --set private.enabled=true", host.path("secret").display());
        host.succeed(&host.setup(&format!("bootstrap {flags} {} --set private.checkpoint_interval=2s", bounds::PROXY)));
        host.start();
    };
    for host in &mut hosts {
        bootstrap(host);
    }
    wait_for_cluster(&hosts.each_ref());
    // Few users and torrents, so that their tables arrive long before the accounts.
    let population = bounds::Population { users: 100, torrents_per_user: choose(100, 400), runs: 1 };
    hosts[0].import(population.users, population.torrents_per_user);
    let total = population.announce(&[&hosts[0]]);
    assert_totals(&hosts.each_ref(), total);
    network.namespaces().set_wan("eu", "us", slow);

    for host in &mut hosts {
        host.succeed("cluster leave");
        host.wait_for_exit();
        host.lose_disk();
        bootstrap(host);
        wait_until("the node looks healthy", || host.is_ready() && host.run("status").0 == 0);
        assert_eq!(host.uploaded(), Ok(total), "{} looks healthy", host.id);
        wait_until("all copies are complete", || {
            let (code, status) = host.run("status");
            code == 0 && !status.contains("loading") && !status.contains("under_replicated")
        });
    }
    assert_totals(&hosts.each_ref(), total);
}

#[test]
#[ignore = "slow"]
fn last_copy_does_not_leave() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    eu.back_up("tidings.backup");
    us.kill();
    eu.upload(1..=USERS, MB);
    wait_until("us-1 is down", || eu.members_up() == 1);
    let (code, text) = eu.run("cluster leave");
    assert!(code == 1 && text.contains("last copy"), "{code} {text}");
    assert!(eu.is_ready());

    us.start();
    wait_until("us-1 is up", || eu.members_up() == 2);
    wait_until("the node leaves", || eu.run("cluster leave").0 == 0);
    eu.wait_for_exit();
    eu.lose_disk();
    assert_totals(&[&us], TOTAL);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn node_is_missed_until_it_has_handed_over() {
    let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
    let [eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    // Gossip still works, and tells eu-1 that the node is leaving.
    let filter_rpc = |action| {
        for region in ["eu", "us"] {
            network.namespaces().iptables(region, &[action, "INPUT", "-p", "tcp", "--dport", "7072", "-j", "DROP"]);
        }
    };
    let state = || {
        let status = eu.run("status").1;
        let row = status.lines().find(|line| line.starts_with("us-1")).unwrap();
        row.split_whitespace().find(|word| ["down", "left"].contains(word)).map(str::to_owned)
    };
    filter_rpc("-A");
    us.upload(1..=2, MB);
    us.terminate();
    wait_until("us-1 is gone", || state().is_some());
    assert_eq!(state().as_deref(), Some("down"));
    eu.wait_for_condition("node_down");
    let (code, status) = eu.run("status");
    assert!(code == 1 && !status.contains("handed over"), "{status}");

    filter_rpc("-D");
    us.start();
    wait_for_cluster(&[&eu, &us]);
    us.succeed("cluster leave");
    us.wait_for_exit();
    wait_until("us-1 has left", || state().as_deref() == Some("left"));
    assert_eq!(eu.uploaded(), Ok(2 * MB));
}

#[test]
#[ignore = "slow"]
fn stopped_node_is_missed_because_it_may_have_served_alone() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    us.terminate();
    eu.wait_for_condition("it has handed over its data and stopped");
    eu.terminate();
    us.start();
    us.wait_until_ready();
    us.upload(1..=USERS, MB);
    us.terminate();

    eu.start();
    eu.wait_for_condition("node_down");
    assert!(!eu.run("status").1.contains("handed over"));
    us.start();
    wait_for_cluster(&[&eu, &us]);
    assert_totals(&[&eu, &us], TOTAL);
}

#[test]
#[ignore = "slow"]
fn handover_is_known_after_a_rolling_restart() {
    const HANDED_OVER: &str = "us-1 is down: it has handed over its data and stopped";
    let network = Network::loopback();
    let [mut first, mut second, mut us] = cluster(&network, ["eu-1", "eu-2", "us-1"]);
    // Only the node's own conditions, since `tidings status` adds those of the others.
    let knows = |host: &Host<'_>| host.admin_get("/api/v1/cluster").text().contains(HANDED_OVER);
    us.terminate();
    wait_until("both have seen it stop", || knows(&first) && knows(&second));
    // For 20 seconds, gossip still tells a starting node of a dead one.
    thread::sleep(Duration::from_secs(25));
    for host in [&mut first, &mut second] {
        host.terminate();
        host.start();
        wait_until(&format!("{} knows of the hand-over again", host.id), || knows(host));
    }
    first.wait_for_condition(HANDED_OVER);

    us.start();
    wait_for_cluster(&[&first, &second, &us]);
    us.kill();
    first.wait_for_condition("us-1 is down");
    assert!(!knows(&first) && !knows(&second));
}

#[test]
#[ignore = "slow"]
fn slips_with_backups_change_nothing() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    let [us] = cluster(&network, ["us-1"]);
    us.succeed("private user add stranger");
    let key = eu.read("data/authority/ca.key");
    assert!(
        eu.run(&format!("cluster backup {}", eu.path("data/authority/ca.key").display())).1.contains("is not a backup")
    );
    assert_eq!(eu.read("data/authority/ca.key"), key);

    eu.kill();
    let backup = us.path("tidings.backup");
    let without_keys = format!("--admin {} --token-file {}", us.addr(7070), us.path("data/admin-token").display());
    for flags in [&*without_keys, ""] {
        us.succeed(&format!("cluster backup {} {flags}", backup.display()));
        assert!(eu.run(&format!("cluster restore {}", backup.display())).1.contains("of another cluster"), "{flags}");
    }
    eu.start();
    eu.wait_until_ready();
    assert!(!eu.succeed("private user list").contains("stranger"));

    eu.kill();
    eu.succeed(&format!("cluster restore {} --force", backup.display()));
    eu.start();
    wait_until("the users are merged", || eu.run("private user show stranger").0 == 0);
}

#[test]
#[ignore = "slow"]
fn empty_node_is_not_ready_and_passes_no_verdict() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    eu.upload(1..=USERS, MB);
    let mut us = Host::new(&network, "us-1");
    us.succeed(&us.setup(&format!("join --token {}", token_in(&eu.succeed("cluster token create")))));
    eu.kill();
    us.start();
    // The reply comes once the node has stopped waiting for others.
    assert!(us.announce(1, 1, "").unwrap().contains("the tracker is starting"));

    assert!(!us.is_ready());
    assert!(us.run("status").1.contains("has no users and totals yet"));
    assert!(us.uploaded().unwrap_err().contains("503"));
    assert!(us.run("private user add ann").1.contains("503"));
    assert!(us.run(&format!("cluster backup {}", us.path("backup").display())).1.contains("503"));
    for user in 1..=100 {
        assert!(us.announce(user, 1, "").unwrap().contains("the tracker is starting"));
    }

    eu.start();
    us.wait_until_ready();
    assert_eq!(us.uploaded(), Ok(TOTAL));
    assert_eq!(us.announce(1, 2, ""), None);
}

#[test]
#[ignore = "slow"]
fn lost_file_is_not_an_empty_ledger() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    let mut total = 0;
    for file in ["accounts", "journal", "tables"] {
        us.upload(1..=USERS, MB);
        total += TOTAL;
        eu.kill();
        us.kill();
        fs::remove_dir_all(us.path("data").join(file)).unwrap();
        us.start();
        us.wait_for_condition("only part of the users and totals");
        assert!(!us.is_ready() && us.uploaded().is_err(), "{file}");
        eu.start();
        us.wait_until_ready();
        assert_eq!(us.uploaded(), Ok(total), "{file}");
    }

    // Without any other copy, the operator decides.
    us.kill();
    eu.kill();
    fs::remove_dir_all(eu.path("data/journal")).unwrap();
    eu.start();
    eu.wait_for_condition("only part of the users and totals");
    assert!(eu.run("cluster restore --accept-loss").1.contains("in use"));
    eu.restore_and_start("--accept-loss");
    eu.wait_until_ready();
}

#[test]
#[ignore = "slow"]
fn disk_is_replaced_and_dead_node_is_removed() {
    let network = Network::loopback();
    let [eu, mut us, mut ap] = cluster(&network, ["eu-1", "us-1", "ap-1"]);
    us.upload(1..=USERS, MB);
    us.lose_disk();
    let (code, text) = us.run("serve");
    assert!(code == 2 && text.contains("tidings cluster join"), "{text}");

    let replace = eu.succeed("cluster token create --replace us-1");
    us.succeed(&format!("cluster join --token {}", token_in(&replace)));
    us.start();
    us.wait_until_ready();
    assert_eq!(us.uploaded(), Ok(TOTAL));

    // Until then, `node_down` may still refer to us-1.
    wait_for_cluster(&[&eu, &us, &ap]);
    ap.lose_disk();
    eu.wait_for_condition("ap-1 is down");
    // us-1 may be the first to report it.
    let is_down = |row: &str| row.starts_with("ap-1") && row.contains("  down  ");
    wait_until("eu-1 regards ap-1 as down", || eu.run("status").1.lines().any(is_down));
    eu.succeed("cluster remove ap-1");
    wait_for_cluster(&[&eu, &us]);
}

#[test]
#[ignore = "slow"]
fn backup_of_a_running_issuer_restores_it_and_the_cluster() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    eu.upload(1..=USERS, MB);
    let shelf = tempfile::tempdir().unwrap();
    let backup = shelf.path().join("tidings.backup");
    let restore = format!("cluster restore {}", backup.display());
    assert!(eu.succeed(&format!("cluster backup {}", backup.display())).contains("the CA"));
    assert!(eu.run(&restore).1.contains("in use"));
    us.upload(1..=USERS, MB);
    us.succeed("private user rotate 1");
    wait_until("the passkey is revoked", || eu.announce(1, 2, "").is_some());

    // The host is gone, with its settings.
    eu.lose_disk();
    fs::remove_dir_all(eu.path("etc")).unwrap();
    let whole = fs::read(&backup).unwrap();
    fs::write(shelf.path().join("short"), &whole[..whole.len() - 1]).unwrap();
    assert!(eu.run(&format!("cluster restore {}/short", shelf.path().display())).1.contains("damaged"));
    assert!(!eu.path("etc").exists());
    eu.succeed(&restore);
    eu.succeed(&restore);
    eu.start();
    wait_for_cluster(&[&eu, &us]);
    assert_totals(&[&eu, &us], 2 * TOTAL);
    assert!(eu.announce(1, 2, "").unwrap().contains("does not know your passkey"));

    eu.lose_disk();
    us.lose_disk();
    eu.succeed(&restore);
    eu.start();
    us.succeed(&format!("cluster join --token {}", token_in(&eu.succeed("cluster token create --replace us-1"))));
    us.start();
    wait_for_cluster(&[&eu, &us]);
    assert_totals(&[&eu, &us], TOTAL);
}

#[test]
#[ignore = "slow"]
fn survivors_get_a_new_issuer_and_keep_their_data() {
    let network = Network::loopback();
    let [mut eu, mut us, mut ap] = cluster(&network, ["eu-1", "us-1", "ap-1"]);
    us.upload(1..=USERS, MB);
    eu.kill();
    let ca = eu.read("data/authority/ca.key");
    assert!(eu.run("cluster init --force").1.contains("move it away"));
    assert_eq!(eu.read("data/authority/ca.key"), ca);
    eu.lose_disk();
    let settings = eu.read("etc/tidings.toml");
    eu.succeed("cluster init --force");
    assert_eq!(eu.read("etc/tidings.toml"), settings, "the listeners are the operator's choice");
    eu.lose_disk();

    us.kill();
    assert!(us.run("cluster init").1.contains("--force"));
    let created = us.succeed(&format!("cluster init --force --set cluster.join_listen={}", us.addr(7073)));
    us.start();
    ap.upload(1..=USERS, MB);
    ap.kill();
    ap.succeed(&format!("cluster join --force --token {}", token_in(&created)));
    ap.start();
    wait_until("ap-1 has joined", || us.members_up() == 2);
    us.succeed("cluster remove eu-1");
    wait_for_cluster(&[&us, &ap]);
    assert_totals(&[&us, &ap], 2 * TOTAL);

    // The former issuer's host returns as an ordinary node.
    eu.succeed(&format!("cluster join --token {}", token_in(&created)));
    eu.start();
    eu.wait_until_ready();
    assert_eq!(eu.uploaded(), Ok(2 * TOTAL));
}

#[test]
#[ignore = "slow"]
fn backup_without_the_ca_does_not_replace_one_with_it() {
    let network = Network::loopback();
    let [mut eu, us] = cluster(&network, ["eu-1", "us-1"]);
    let backup = eu.back_up("tidings.backup");
    let nightly = format!("cluster backup {}", backup.display());
    let (code, text) = us.run(&nightly);
    assert!(code == 1 && text.contains("has the cluster's CA"), "{text}");

    eu.lose_disk();
    eu.restore_and_start(backup.display());
    wait_for_cluster(&[&eu, &us]);
    assert!(eu.succeed(&nightly).contains("the CA"));
}
