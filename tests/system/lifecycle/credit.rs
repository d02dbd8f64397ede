//! What a client is credited after lost announces, fast uploads and wrong clocks.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use tidings_testkit::figures::choose;
use tidings_testkit::network::Network;

use super::{MB, TORRENTS, USERS, assert_totals, cluster};
use crate::hosts::{Host, form, wait_for_cluster};
use crate::private::{passkey, target, text_field};

const GIB: u64 = 1 << 30;

/// A client that sends the `tracker id` back.
struct EchoingClient {
    user: u32,
    tracker_id: String,
}

impl EchoingClient {
    const fn new(user: u32) -> Self {
        Self { user, tracker_id: String::new() }
    }

    #[track_caller]
    fn announce(&mut self, host: &Host<'_>, rest: &str) {
        let rest = format!("{rest}&trackerid={}", self.tracker_id);
        let reply = host.request(&target(&passkey(self.user), 1, &rest));
        self.tracker_id = text_field(&reply.body, "tracker id").unwrap_or_else(|| panic!("{}", reply.text()));
    }
}

/// Announces for two users: with the `tracker id`, and for the next user without it.
#[track_caller]
fn announce_both(host: &Host<'_>, client: &mut EchoingClient, rest: &str) {
    client.announce(host, rest);
    assert_eq!(host.announce(client.user + 1, 1, rest), None);
}

fn total(host: &Host<'_>, user: u32, name: &str) -> u64 {
    let shown: Value = serde_json::from_str(&host.succeed(&format!("private user show {user} --json"))).unwrap();
    shown["totals"][name].as_u64().unwrap()
}

fn single_node<'a>(network: &'a Network, setting: &str) -> Host<'a> {
    let [host] = form(network, ["eu-1"], &format!("--set private.enabled=true --set {setting}"));
    host.import(USERS, TORRENTS);
    host
}

#[test]
#[ignore = "slow"]
fn client_that_paused_after_the_backup_earns_after_a_restore() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    let mut client = EchoingClient::new(1);
    announce_both(&eu, &mut client, "&event=started");
    announce_both(&eu, &mut client, &format!("&uploaded={}", 1000 * MB));
    let shelf = tempfile::tempdir().unwrap();
    let backup = shelf.path().join("tidings.backup");
    eu.succeed(&format!("cluster backup {}", backup.display()));
    announce_both(&eu, &mut client, &format!("&uploaded={}&event=stopped", 1000 * MB));
    announce_both(&eu, &mut client, "&event=started");

    eu.lose_disk();
    eu.restore_and_start(backup.display());
    eu.wait_until_ready();
    for step in 1..=10 {
        announce_both(&eu, &mut client, &format!("&uploaded={}", step * 50 * MB));
    }
    assert_eq!([1, 2].map(|user| total(&eu, user, "uploaded")), [1500 * MB, 1450 * MB]);
}

/// Spends the initial allowance, and then uploads at 20 Gbit/s. Returns the bytes beyond that allowance.
fn run_seedbox(host: &Host<'_>) -> u64 {
    assert_eq!(host.announce(1, 1, "&event=started"), None);
    let began = Instant::now();
    let mut bytes = 0;
    for _ in 0..6 {
        sleep(Duration::from_secs(choose(1, 12)));
        bytes = began.elapsed().as_micros() as u64 * 2500;
        assert_eq!(host.announce(1, 1, &format!("&uploaded={}", 64 * GIB + bytes)), None);
    }
    bytes
}

#[test]
#[ignore = "slow"]
fn seedbox_is_credited_up_to_the_default_rate() {
    let network = Network::loopback();
    let [eu] = cluster(&network, ["eu-1"]);
    let bytes = run_seedbox(&eu);
    let credited = total(&eu, 1, "uploaded") - 64 * GIB;
    assert!((bytes / 2..bytes).contains(&credited), "{credited} of {bytes}");
    assert!(total(&eu, 1, "flagged") > 0);
}

#[test]
#[ignore = "slow"]
fn seedbox_gets_everything_at_a_higher_rate() {
    let network = Network::loopback();
    let eu = single_node(&network, "private.max_upload_rate=2400MiB");
    let bytes = run_seedbox(&eu);
    assert_eq!(["uploaded", "flagged"].map(|name| total(&eu, 1, name)), [64 * GIB + bytes, 0]);
}

#[test]
#[ignore = "needs libfaketime"]
fn corrected_clock_adds_no_seed_time() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    // Only the first pair of users announces under the wrong clock.
    let mut clients = [1, 3].map(EchoingClient::new);
    let mut announce = |host: &Host<'_>, len: usize, rest: &str| {
        let before = Instant::now();
        for client in &mut clients[..len] {
            announce_both(host, client, rest);
        }
        before..Instant::now()
    };
    let first = announce(&eu, 2, "&event=started");
    // Unlike a `started`, this is answered only once it is on disk, with all announces before it.
    assert_eq!(eu.announce(5, 1, ""), None);
    eu.reboot_with_clock(Some("+2h"));
    sleep(Duration::from_secs(choose(4, 22)));
    announce(&eu, 1, "");
    eu.reboot_with_clock(None);
    sleep(Duration::from_secs(choose(4, 22)));
    let last = announce(&eu, 2, "");

    // Wall-clock times are in whole seconds.
    let expected = (last.start - first.end).as_secs() - 1..=(last.end - first.start).as_secs() + 1;
    for user in 1..=4 {
        let seconds = total(&eu, user, "seed_seconds");
        assert!(expected.contains(&seconds), "user {user}: {seconds} s, not {expected:?}");
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn corrected_clock_does_not_reorder_the_announces_of_a_later_cut() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    eu.reboot_with_clock(Some("+2h"));
    eu.upload(2..=2, MB);
    eu.reboot_with_clock(None);
    wait_for_cluster(&[&eu, &us]);
    assert_eq!(eu.announce(1, 1, "&event=started"), None);
    assert_eq!(eu.announce(1, 1, &format!("&uploaded={}", 100 * MB)), None);
    assert_totals(&[&eu, &us], 101 * MB);

    us.kill();
    // Longer than a node takes to start alone. A clock that stood still meanwhile would stamp too early.
    sleep(Duration::from_secs(choose(20, 45)));
    assert_eq!(eu.announce(1, 1, &format!("&uploaded={}&event=stopped", 400 * MB)), None);
    assert_eq!(eu.announce(1, 1, "&event=started"), None);
    assert_eq!(eu.announce(1, 1, &format!("&uploaded={}", 10 * MB)), None);
    eu.kill();
    us.start();
    us.wait_until_ready();
    assert_eq!(us.announce(1, 1, &format!("&uploaded={}", 210 * MB)), None);

    eu.start();
    wait_for_cluster(&[&eu, &us]);
    assert_totals(&[&eu, &us], MB + 610 * MB);
}
