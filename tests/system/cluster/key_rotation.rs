//! `tidings cluster keys rotate` on an issuer, with no command on any other host.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use rustix::process::Signal;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::udp_client::{Announce, Client, leecher};
use tidings_testkit::wait::wait_until;

use crate::hosts::{Host, form, wait_for_cluster};
use crate::private::{info_hash, passkey, target};

fn rotation(issuer: &Host<'_>, arguments: &str) -> String {
    format!("cluster keys rotate {} {arguments}", issuer.path("data/authority").display())
}

/// Announces over UDP and HTTP until `stop` is set, and returns how often. It never repeats a request, and panics if one
/// fails.
fn announce_until(stop: Arc<AtomicBool>, tracker: SocketAddr) -> JoinHandle<u32> {
    thread::spawn(move || {
        let mut client = Client::new(tracker);
        let mut announces = 0;
        while !stop.load(Relaxed) {
            client.connect();
            // The torrents cover all partitions, so that most announces are forwarded.
            for _ in 0..10 {
                let announce = Announce { info_hash: rand::random(), ..leecher(7000) };
                client.announce(&announce);
                http::announce_on(TcpStream::connect(tracker).unwrap(), &announce).unwrap();
                announces += 2;
                sleep(Duration::from_millis(10));
            }
        }
        announces
    })
}

#[test]
#[ignore = "slow"]
fn all_keys_rotate_from_the_issuer_and_no_announce_fails() {
    let network = Network::loopback();
    let mut hosts = form(&network, ["eu-1", "eu-2", "eu-3"], "");
    let issuer = &hosts[0];
    let key_files = |host: &Host<'_>| {
        let dir = if host.id == "eu-1" { "authority/eu-1" } else { "keys" };
        ["gossip.keys", "secret", "ca.pem"].map(|name| host.read(&format!("data/{dir}/{name}")))
    };
    let old_files = key_files(issuer);
    let stop = Arc::new(AtomicBool::new(false));
    let load = hosts.each_ref().map(|host| announce_until(stop.clone(), host.addr(6969)));
    let take_step = |arguments: &str, number: u8| {
        let text = issuer.succeed(&rotation(issuer, arguments));
        assert!(text.contains(&format!("Step {number} of 3")), "{text}");
        assert!(hosts.iter().all(|host| key_files(host) == key_files(issuer)), "{arguments}: a host lacks the step");
    };

    for key in ["authority", "gossip"] {
        for number in 1..=3 {
            take_step(key, number);
        }
    }
    let old_ids = hosts.each_ref().map(|host| Client::new(host.addr(6969)));
    let accept_old_ids = || old_ids.each_ref().map(|client| client.is_served(&leecher(7001)));
    take_step("connection-ids", 1);
    take_step("connection-ids", 2);
    let (code, text) = issuer.run(&rotation(issuer, "connection-ids"));
    assert!(code == 3 && text.contains("Repeat this command in 60 minutes"), "{code} {text}");
    assert_eq!(accept_old_ids(), [true; 3]);
    take_step("connection-ids --compromised", 3);
    assert_eq!(accept_old_ids(), [false; 3]);

    wait_for_cluster(&hosts.each_ref());
    wait_until("no host warns about its keys", || {
        let warns = |status: String| status.contains("config_drift") || status.contains("reload_pending");
        !hosts.iter().any(|host| warns(host.succeed("status")))
    });
    stop.store(true, Relaxed);
    for client in load {
        assert!(client.join().expect("an announce has failed") > 1000);
    }
    for (old, new) in old_files.iter().zip(key_files(issuer)) {
        assert!(*old != new && old.len().abs_diff(new.len()) < 16, "a key file must have one key, the new one");
    }
    // The new files are enough to start.
    for host in &mut hosts[1..] {
        host.kill();
        host.start();
    }
    wait_for_cluster(&hosts.each_ref());
}

/// Dropping the old CA closes the links that began with its certificates, while they carry forwarded announces.
#[test]
#[ignore = "slow"]
fn private_tracker_refuses_nobody_while_its_authority_rotates() {
    const TORRENTS: u32 = 100;
    let network = Network::loopback();
    let hosts = form(&network, ["eu-1", "eu-2", "eu-3"], "--set private.enabled=true");
    let issuer = &hosts[0];
    let torrent = |id| format!("{{\"id\":{id},\"info_hash\":\"{}\"}}\n", hex::encode(info_hash(id)));
    let user = format!("{{\"id\":1,\"name\":\"ann\",\"passkey\":\"{}\"}}\n", passkey(1));
    for (kind, lines) in [("torrent", (1..=TORRENTS).map(torrent).collect()), ("user", user)] {
        fs::write(issuer.path("import"), lines).unwrap();
        issuer.succeed(&format!("private {kind} import {}", issuer.path("import").display()));
    }
    let trackers = hosts.each_ref().map(|host| host.addr(6969));
    let announce = |tracker, torrent| http::get(tracker, &target(&passkey(1), torrent, ""));
    wait_until("all hosts know the user", || trackers.iter().all(|tracker| announce(*tracker, TORRENTS).is_served()));

    let mut command = issuer.command(&rotation(issuer, "authority"));
    let steps = thread::spawn(move || {
        for _ in 0..3 {
            command.succeed();
        }
    });
    for torrent in (1..=TORRENTS).cycle().take_while(|_| !steps.is_finished()) {
        for tracker in trackers {
            let reply = announce(tracker, torrent);
            assert!(reply.is_served(), "{}", reply.text());
        }
        sleep(Duration::from_millis(5));
    }
    steps.join().unwrap();
}

#[test]
#[ignore = "slow"]
fn no_step_is_taken_until_the_missing_are_back_revoked_or_removed() {
    let network = Network::loopback();
    let [eu, mut us, mut ap] = form(&network, ["eu-1", "us-1", "ap-1"], "");
    let unstarted = Host::new(&network, "us-2");
    let token = eu.succeed("cluster token create --quiet");
    unstarted.succeed(&unstarted.setup(&format!("join --token {token}")));
    let trusted = eu.read("data/authority/ca.pem");
    us.kill();
    ap.kill();
    wait_until("the others are down", || eu.members_up() == 1 && eu.run("cluster remove ap-1").0 == 0);
    wait_until("us-1 is down", || eu.run("status").1.contains("  down  "));

    let (code, text) = eu.run(&rotation(&eu, "authority"));
    assert!(code == 3 && text.contains("no step was taken"), "{code} {text}");
    assert_eq!(["us-1 is down", "us-2 is down", "ap-1"].map(|part| text.contains(part)), [true, true, false], "{text}");
    assert_eq!(eu.read("data/authority/ca.pem"), trusted);

    us.start();
    eu.succeed("cluster revoke us-2");
    wait_until("us-1 is back", || eu.members_up() == 2);
    assert!(eu.succeed(&rotation(&eu, "authority")).contains("Step 1 of 3"));
    assert_eq!(us.read("data/keys/ca.pem").matches("BEGIN").count(), 2);
}

#[test]
#[ignore = "slow"]
fn no_step_is_taken_while_the_issuer_is_stopped() {
    let network = Network::loopback();
    let eu = Host::new(&network, "eu-1");
    eu.succeed(&eu.setup("init"));
    let trusted = eu.read("data/authority/ca.pem");
    let (code, text) = eu.run(&rotation(&eu, "authority"));
    assert!(code == 3 && text.contains("issuer's node does not answer"), "{code} {text}");
    assert_eq!(eu.read("data/authority/ca.pem"), trusted);
}

/// It fetches its keys only once a minute, and loads connection ID keys only on SIGHUP.
#[test]
#[ignore = "needs PREVIOUS_BINARY"]
fn member_of_the_previous_release_is_awaited() {
    let network = Network::loopback();
    let [eu, mut us] = form(&network, ["eu-1", "us-1"], "");
    us.kill();
    let mut previous = Command::new(std::env::var_os("PREVIOUS_BINARY").unwrap());
    previous.env("TIDINGS_CONFIG", us.path("etc/tidings.toml")).arg("serve");
    us.node = Some(Process::logging_to(previous, &us.path("log")));
    wait_for_cluster(&[&eu, &us]);

    eu.succeed(&rotation(&eu, "authority"));
    assert_eq!(us.read("data/keys/ca.pem"), eu.read("data/authority/ca.pem"));

    let (code, text) = eu.run(&rotation(&eu, "connection-ids"));
    assert!(code == 3 && text.contains("us-1 has not loaded the keys"), "{code} {text}");
    wait_until("the status has the remedy", || eu.run("status").1.contains("send SIGHUP"));
    us.node.as_ref().unwrap().signal(Signal::HUP);
    assert!(eu.succeed(&rotation(&eu, "connection-ids")).contains("Step 1 of 3"));
}
