//! Withdrawals and certificates under wrong clocks and repeated imports.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::cluster;
use crate::hosts::{Host, form, wait_for_cluster};
use crate::private::{info_hash, passkey, target, text_field};

impl Host<'_> {
    /// Returns a text field from the JSON output of a command.
    fn printed(&self, command: &str, field: &str) -> String {
        let output: Value = serde_json::from_str(&self.succeed(&format!("{command} --json"))).unwrap();
        output[field].as_str().unwrap().into()
    }

    /// Returns the failure reason of an announce, if there is one.
    fn refusal(&self, credential: &str, torrent: u32) -> Option<String> {
        // Slower than the rate limit.
        sleep(Duration::from_millis(200));
        text_field(&self.request(&target(credential, torrent, "")).body, "failure reason")
    }

    #[track_caller]
    fn wait_for_refusal(&self, credential: &str, torrent: u32, reason: &str) {
        let what = format!("{} refuses with \"{reason}\"", self.id);
        wait_until(&what, || self.refusal(credential, torrent).is_some_and(|it| it.contains(reason)));
    }

    fn import_record(&self, kind: &str, record: &Value) -> (i32, String) {
        let file = self.path("record.jsonl");
        fs::write(&file, record.to_string()).unwrap();
        self.run(&format!("private {kind} import {}", file.display()))
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn tokens_that_are_withdrawn_under_a_wrong_clock_stay_withdrawn() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    for (clock, command) in [
        ("+8h", "private token rotate"),
        ("-8h", "private token revoke --user 1"),
        ("+90d", "private token revoke --user 1"),
    ] {
        let old = us.printed("private token create 1", "token");
        let leaked = us.printed("private token key", "key");
        assert_eq!(us.refusal(&old, 1), None);
        eu.kill();
        us.reboot_with_clock(Some(clock));
        us.succeed(command);
        us.reboot_with_clock(None);
        eu.start();
        wait_for_cluster(&[&eu, &us]);

        for host in [&eu, &us] {
            host.wait_for_refusal(&old, 1, "was revoked");
            assert_ne!(host.printed("private token key", "key"), leaked, "{command} at {clock}");
            assert_eq!(host.refusal(&host.printed("private token create 1", "token"), 1), None, "{command} at {clock}");
        }
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn clock_that_was_ahead_stretches_no_grace_period() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    let token = eu.printed("private token create 3", "token");
    eu.succeed("private user rotate 2 --grace 7d");
    eu.reboot_with_clock(Some("+90d"));
    eu.succeed("private token rotate --grace 5s");
    eu.succeed("private user rotate 1 --grace 5s");
    eu.reboot_with_clock(None);
    eu.wait_for_refusal(&token, 1, "was revoked");
    eu.wait_for_refusal(&passkey(1), 1, "has expired");
    assert_eq!(eu.refusal(&passkey(2), 1), None, "its week is not over");

    eu.reboot_with_clock(Some("-8h"));
    assert!(eu.refusal(&passkey(1), 1).unwrap().contains("has expired"));
}

#[test]
#[ignore = "slow"]
fn import_undoes_a_withdrawal_only_if_asked_to() {
    let network = Network::loopback();
    let [eu] = cluster(&network, ["eu-1"]);
    let hash = hex::encode(info_hash(2));
    let user = |id| json!({ "id": id, "name": format!("user{id}"), "passkey": passkey(id) });
    let cases = [
        ("user remove 1".into(), "user", user(1), (1, 1)),
        ("user remove 2".into(), "user", json!({ "name": "user2", "passkey": passkey(2) }), (2, 1)),
        ("user set 3 --access disabled".into(), "user", json!({ "id": 3, "access": "full" }), (3, 1)),
        ("user rotate 4".into(), "user", json!({ "id": 4, "passkey": passkey(4), "rotate_passkey": true }), (4, 1)),
        (format!("torrent remove {hash}"), "torrent", json!({ "id": 2, "info_hash": hash }), (5, 2)),
    ];
    for (withdrawal, kind, mut record, (user, torrent)) in cases {
        eu.succeed(&format!("private {withdrawal}"));
        let (code, text) = eu.import_record(kind, &record);
        assert!(code != 0 && text.contains("this would undo") && text.contains("reinstate"), "{withdrawal}: {text}");
        assert!(eu.refusal(&passkey(user), torrent).is_some(), "{withdrawal}");

        record["reinstate"] = true.into();
        assert_eq!(eu.import_record(kind, &record).0, 0, "{withdrawal}");
        assert_eq!(eu.refusal(&passkey(user), torrent), None, "{withdrawal}");
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn certificates_that_were_issued_under_a_wrong_clock_lock_no_node_out() {
    let network = Network::loopback();
    let [mut eu, mut us] = form(&network, ["eu-1", "us-1"], "");
    let certificates =
        |eu: &Host<'_>, us: &Host<'_>| [eu.read("data/authority/eu-1/node.pem"), us.read("data/keys/node.pem")];
    let first = certificates(&eu, &us);
    for host in [&mut eu, &mut us] {
        host.clock = Some("+60d");
        host.restart();
    }
    // Nodes first ask for a renewal after a minute.
    wait_until("both certificates are renewed", || certificates(&eu, &us).iter().all(|it| !first.contains(it)));
    us.kill();
    eu.reboot_with_clock(None);
    us.reboot_with_clock(None);
    wait_for_cluster(&[&eu, &us]);

    // Beyond the backdating, the issuer replaces its own as it starts.
    us.kill();
    eu.reboot_with_clock(Some("+800d"));
    eu.reboot_with_clock(None);
    us.start();
    wait_for_cluster(&[&eu, &us]);
}

#[test]
#[ignore = "needs libfaketime"]
fn certificate_that_the_issuer_does_not_renew_is_reported() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    assert!(!us.succeed("status").contains("certificate_expiring"));
    eu.kill();
    us.reboot_with_clock(Some("+200d"));
    us.wait_for_condition("certificate_expiring");
    us.wait_for_condition("has not renewed it");
}

#[test]
#[ignore = "slow"]
fn different_token_lifetimes_are_an_error() {
    let network = Network::loopback();
    let [eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    let settings = us.read("etc/tidings.toml");
    let settings = settings.replace("[private]", "[private]\nmax_token_lifetime = \"1h\"");
    fs::write(us.path("etc/tidings.toml"), settings).unwrap();
    us.restart();
    eu.wait_for_condition("private.max_token_lifetime is");
    assert_eq!(eu.run("status").0, 1);
}
