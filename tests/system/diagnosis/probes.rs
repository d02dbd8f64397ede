//! `tidings probe` of a whole cluster.

use std::fs;

use rustix::process::Signal;
use serde_json::Value;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::process::Run;
use tidings_testkit::wait::{wait_for, wait_for_ok};

use super::operator::{FOUR_NODES, HttpsFiles};
use super::{Fault, assert_line, wait_for_line};

const ALL_PASSED: &str = "all 8 targets passed";

/// Starts four nodes, and waits until a probe of them passes.
fn start(network: Network, https: &HttpsFiles) -> Cluster {
    let mut cluster = https.cluster(network);
    cluster.launch_nodes(&FOUR_NODES);
    wait_for_line(&cluster, "eu-1", "probe", &[ALL_PASSED]);
    cluster
}

/// Repeats a probe until exactly these targets fail.
#[track_caller]
fn wait_for_failures(cluster: &Cluster, expected: &[String]) {
    wait_for_ok(&format!("only {expected:?} fail"), || {
        let output = cluster.command("eu-1", "probe --json").output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let failed = report["targets"].as_array().unwrap().iter().filter(|it| it["ok"] == false);
        if !failed.map(|it| &it["target"]).eq(expected) {
            return Err(report.to_string());
        }
        assert_eq!(output.status.code(), Some(1));
        Ok(())
    });
}

#[test]
#[ignore = "slow"]
fn node_that_is_down_fails() {
    let https = HttpsFiles::new();
    let mut cluster = start(Network::loopback(), &https);
    let targets = ["udp", "http"].map(|scheme| format!("{scheme}://{}", cluster.announce("us-2")));
    cluster.signal("us-2", Signal::KILL);
    wait_for_failures(&cluster, &targets);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn names_the_node_whose_replies_are_lost() {
    let https = HttpsFiles::new();
    let cluster = start(Network::Namespaces(Namespaces::new(&["eu", "us"])), &https);
    let iptables = |verb: &str| {
        let rule = format!(
            "{verb} INPUT -p udp -s 10.77.2.2 --sport 6969 -m statistic --mode nth --every 4 --packet 0 -j DROP"
        );
        cluster.network.namespaces().iptables("eu", &Vec::from_iter(rule.split(' ')));
    };
    iptables("-A");
    let mut fault = Fault::planted("a quarter of the replies is lost");
    fault.is_named(&cluster, "eu-1", "probe", &["loss at udp://10.77.2.2:6969", "16 of 64 requests got no reply"]);
    fault.figures.assert_passed();
    wait_for_failures(&cluster, &["udp://10.77.2.2:6969".into()]);

    iptables("-D");
    wait_for_line(&cluster, "eu-1", "probe", &[ALL_PASSED]);
}

#[test]
#[ignore = "slow"]
fn says_what_it_leaves_out_on_a_private_tracker() {
    let cluster = Cluster::private(Network::loopback(), &["eu-1", "eu-2"], &[]);
    let text = wait_for_line(&cluster, "eu-1", "probe", &["all 4 targets passed"]);
    assert_line(&text, &["The tracker is private", "peer lists are not checked"]);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn tries_every_address_of_a_name() {
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&["eu", "us"])), &[]);
    cluster.launch_nodes(&["eu-1", "us-1"]);
    let namespaces = cluster.network.namespaces();
    // The namespaces have no IPv6 route.
    namespaces.set_hosts(&["10.77.1.1", "10.77.2.1", "2001:db8::1"].map(|ip| (ip, "tracker.test")));
    fs::write(format!("/etc/netns/{}/host.conf", namespaces.region("eu").name()), "multi on\n").unwrap();
    let probe = || {
        let mut command = cluster.network.command("eu", &cluster.binary);
        command.args(["probe", "--target", "udp://tracker.test:6969"]).outcome()
    };
    let text = wait_for("the probe passes", || Some(probe()).filter(|(code, _)| *code == 0)).1;
    assert_line(&text, &["all 2 targets passed", "no route to try 2001:db8::1"]);

    for ip in ["10.77.1.1", "10.77.2.1"] {
        let drop =
            |verb| namespaces.iptables("eu", &[verb, "INPUT", "-p", "udp", "-s", ip, "--sport", "6969", "-j", "DROP"]);
        drop("-A");
        let (code, text) = probe();
        assert!(code == 1 && text.contains(&format!("connect at udp://tracker.test:6969 ({ip}): timed out")), "{text}");
        drop("-D");
    }
}
