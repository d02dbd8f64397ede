//! Wrong clocks, and writes on both sides of a cut.

use tidings_testkit::network::Network;
use tidings_testkit::wait::{assert_converges, wait_until};

use super::{MB, cluster};
use crate::hosts::wait_for_cluster;
use crate::private::info_hash;

#[test]
#[ignore = "needs libfaketime"]
fn corrected_clock_costs_no_credit() {
    let network = Network::loopback();
    let [mut eu] = cluster(&network, ["eu-1"]);
    let mut total = 0;
    for clock in [Some("+1d"), None, Some("-8h"), None, Some("+30d"), None] {
        eu.clock = clock;
        eu.restart();
        eu.wait_until_ready();
        // One client keeps running, and another is restarted.
        assert_eq!(eu.announce(1, 1, &format!("&uploaded={total}")), None);
        total += MB;
        assert_eq!(eu.announce(1, 1, &format!("&uploaded={total}")), None);
        eu.upload(2..=2, MB);
        assert_eq!(eu.uploaded(), Ok(2 * total), "{clock:?}");
    }
}

#[test]
#[ignore = "slow"]
fn withdrawals_outlive_edits_on_the_other_side() {
    let network = Network::loopback();
    let [mut eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    let torrent = hex::encode(info_hash(2));
    us.kill();
    for command in [
        "private user remove 1",
        "private user set 2 --access disabled",
        "private user rotate 3",
        "private user add ann",
    ] {
        eu.succeed(command);
    }
    eu.succeed(&format!("private torrent remove {torrent}"));
    eu.kill();
    us.start();
    us.wait_until_ready();
    for user in 1..=3 {
        us.succeed(&format!("private user set {user} --upload-factor 150"));
    }
    us.succeed(&format!("private torrent add {torrent} --download-factor 0"));
    us.succeed("private user add ann");
    eu.start();
    wait_for_cluster(&[&eu, &us]);

    for host in [&eu, &us] {
        wait_until("the edit has arrived", || host.run("private user show 2").1.contains("150"));
        assert_converges("the removal", Some("unregistered torrent".into()), || host.announce(4, 2, ""));
        for (user, refusal) in [(1, "does not know your passkey"), (2, "disabled"), (3, "does not know your passkey")] {
            let reason = host.announce(user, 1, "");
            assert!(reason.as_ref().is_some_and(|it| it.contains(refusal)), "user {user} at {}: {reason:?}", host.id);
        }
        host.wait_for_condition("duplicate_name");
        assert!(host.run("private user set ann --access disabled").1.contains("several users are named ann"));
    }
}

#[test]
#[ignore = "slow"]
fn different_factors_are_an_error() {
    let network = Network::loopback();
    let [eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    let settings = us.read("etc/tidings.toml");
    std::fs::write(us.path("etc/tidings.toml"), settings.replace("[private]", "[private]\nupload_factor = 200"))
        .unwrap();
    us.restart();
    eu.wait_for_condition("private.upload_factor is");
    assert_eq!(eu.run("status").0, 1);
}
