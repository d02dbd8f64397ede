//! `tidings probe` of a whole cluster.

use rustix::process::Signal;
use serde_json::{Value, json};
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::wait::wait_for_ok;

use super::operator::{FOUR_NODES, HttpsFiles, PUBLIC_NAME};
use super::{Fault, assert_line, command, run, wait_for_line};
use crate::private::Site;

const ALL_PASSED: &str = "20 of 20 probes passed.";

/// Starts four nodes with all transports. Returns them with the arguments of a probe, once that passes.
fn start(network: Network, https: &HttpsFiles) -> (Site, String) {
    let mut site = https.site(network);
    for node in FOUR_NODES {
        site.launch(node, &[]);
    }
    site.wait_ready();
    let probe = format!("probe --ca {}", https.path("root.pem").display());
    let text = wait_for_line(&site, "eu-1", &probe, &[ALL_PASSED]);
    assert_line(&text, &["NODE", "UDP", "HTTP", "HTTPS", "WS", "WSS"]);
    for node in FOUR_NODES {
        assert_eq!(row(&text, node), "ipv4 ok ok ok ok ok", "{text}");
    }
    (site, probe)
}

/// Returns the cells of a node's row, separated by single spaces.
fn row(table: &str, node: &str) -> String {
    let line = table.lines().find_map(|line| line.strip_prefix(node)).unwrap_or_default();
    Vec::from_iter(line.split_whitespace()).join(" ")
}

/// Repeats a probe until the nodes have these rows, and returns its exit code and output.
#[track_caller]
fn wait_for_rows(site: &Site, probe: &str, rows: [&str; 4]) -> (i32, String) {
    wait_for_ok(&format!("`tidings {probe}` prints {rows:?}"), || {
        let (code, text) = run(site, "eu-1", probe);
        if FOUR_NODES.map(|node| row(&text, node)) == rows { Ok((code, text)) } else { Err(text) }
    })
}

fn restart(site: &mut Site, node: &str, settings: &[String]) {
    site.signal(node, Signal::TERM);
    assert!(site.wait_for_exit(node).success());
    site.launch(node, settings);
    site.wait_ready();
}

#[test]
#[ignore = "slow"]
fn names_the_node_and_the_transport_that_fail() {
    let https = HttpsFiles::new();
    let (mut site, probe) = start(Network::loopback(), &https);
    restart(&mut site, "eu-2", &["announce.webtorrent=false".into()]);
    restart(&mut site, "us-1", &[format!("tls.cert_file={}", https.path("leaf.pem").display())]);
    let healthy = "ipv4 ok ok ok ok ok";
    let rows = [healthy, "ipv4 ok ok ok FAILED FAILED", "ipv4 ok ok FAILED ok FAILED", healthy];
    let (code, text) = wait_for_rows(&site, &probe, rows);
    assert_eq!(code, 1, "{text}");
    assert_line(&text, &["failed: eu-2 over ws,", "the settings of eu-2 do not"]);
    assert_line(&text, &["failed: us-1 over https,", PUBLIC_NAME, "TLS"]);

    restart(&mut site, "eu-2", &[]);
    restart(&mut site, "us-1", &[]);
    wait_for_line(&site, "eu-1", &probe, &[ALL_PASSED]);

    site.signal("us-2", Signal::KILL);
    wait_for_rows(&site, &probe, [healthy, healthy, healthy, "ipv4 FAILED FAILED FAILED FAILED FAILED"]);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn names_the_node_whose_replies_are_lost() {
    let https = HttpsFiles::new();
    let (site, probe) = start(Network::Namespaces(Namespaces::new(&["eu", "us"])), &https);
    let iptables = |verb: &str| {
        let rule = format!(
            "{verb} INPUT -p udp -s 10.77.2.2 --sport 6969 -m statistic --mode nth --every 4 --packet 0 -j DROP"
        );
        site.network.namespaces().iptables("eu", &Vec::from_iter(rule.split(' ')));
    };
    iptables("-A");
    let mut fault = Fault::planted("a quarter of the replies is lost");
    let text = fault.is_named(&site, "eu-1", &probe, &["failed: us-2 over udp,", "16 of 64 requests got no reply"]);
    assert_line(&text, &["us-2", "FAILED (25 % loss)"]);
    fault.figures.assert_passed();
    wait_for_ok("only us-2 fails", || {
        let output = command(&site, "eu-1", &format!("{probe} --json")).output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let not_ok: Vec<&Value> =
            report["checks"].as_array().unwrap().iter().filter(|it| it["result"] != "ok").collect();
        let [check] = not_ok[..] else { return Err(report.to_string()) };
        assert_eq!([&check["node"], &check["transport"], &check["result"]], ["us-2", "udp", "failed"], "{report:#}");
        assert_eq!(check["probe"]["loss"]["ok"], json!(false), "{report:#}");
        assert!(check["probe"]["retransmissions"].as_u64() > Some(0), "{report:#}");
        assert_eq!(output.status.code(), Some(1));
        Ok(())
    });

    iptables("-D");
    wait_for_line(&site, "eu-1", &probe, &[ALL_PASSED]);
}

#[test]
#[ignore = "slow"]
fn says_what_it_leaves_out_on_a_private_tracker() {
    let site = Site::start(Network::loopback(), &["eu-1", "eu-2"], &[]);
    let text = wait_for_line(&site, "eu-1", "probe", &["4 of 4 probes passed."]);
    assert_eq!(row(&text, "eu-2"), "ipv4 ok ok", "{text}");
    assert_line(&text, &["The tracker is private", "Credentials and peer lists were not checked"]);
}
