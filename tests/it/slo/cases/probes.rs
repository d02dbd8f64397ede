//! What probers see of nodes.

use super::Case;

const NAMES: &str = "module=\"udp_announce\",target=\"udp://t:6969\"";

fn success(vantage: &str) -> String {
    format!("tidings_probe_success{{instance=\"{vantage}\",job=\"tidings-probe\",vantage=\"{vantage}\",{NAMES}}}")
}

pub fn probes() -> Vec<Case> {
    let six = |name: &'static str, first: &str, others: &str| {
        let case = Case::new(name).with(&success("v1"), first);
        (2..=6).fold(case, |case, number| case.with(&success(&format!("v{number}")), others))
    };
    let failing = format!("page TidingsProbeFailing{{instance=\"v1\",job=\"tidings-probe\",vantage=\"v1\",{NAMES}}}");
    let reason = |reason: &str| {
        format!(
            "tidings_probe_failure{{instance=\"v1\",job=\"tidings-probe\",vantage=\"v1\",{NAMES},reason=\"{reason}\"}}"
        )
    };
    let wrong = format!("page TidingsProbeWrongAnswer{{vantage=\"v1\",{NAMES},reason=\"counts\"}}");
    let info = format!(
        "tidings_probe_node_info{{instance=\"v1\",job=\"tidings-probe\",vantage=\"v1\",{NAMES},node=\"eu-1\",region=\"eu\"}}"
    );
    let expiry = "tidings_probe_certificate_expiry_timestamp_seconds{module=\"https_announce\",target=\"https://t\"}";
    let expires = "ticket TidingsHttpsCertificateExpiring{target=\"https://t\"}";
    vec![
        // Two failures of 186 probes are more than one percent, one is not.
        six("two probes of 180 are lost", "1x40 0 1x9 0 1x80", "1x132")
            .at(22, &[])
            .at(28, &["page TidingsProbeLoss"])
            .at(43, &[]),
        six("no probe is lost", "1x132", "1x132").at(60, &[]),
        // Far fewer than a hundred probes cannot show a loss of one percent.
        Case::new("a target fails from one vantage point")
            .with(&success("v1"), "1x40 0x20 1x60")
            .fires(21, 23, 33, &failing),
        Case::new("a target fails twice").with(&success("v1"), "1x40 0 0 1x60").at(21, &[]).at(22, &[]).at(30, &[]),
        // The node is away for ten minutes; the probes of the fifteen minutes before its return do not count either.
        six("a node leaves, and its address fails", "1x40 0x20 1x80", "1x40 0x20 1x80")
            .with(&info, "1x40 _x20 1x80")
            .with("tidings_cluster_node_leaving{node=\"eu-1\"}", "0x39 1x21 0x80")
            .with("tidings_cluster_node_alive{node=\"eu-1\"}", "1x40 0x20 1x80")
            .at(22, &[])
            .at(30, &[])
            .at(40, &[])
            .at(60, &[]),
        // Gossip forgets it after a quarter of an hour.
        Case::new("a node leaves, and its address fails for 100 minutes")
            .with(&success("v1"), "1x40 0x210")
            .with(&info, "1x40")
            .with("tidings_cluster_node_leaving{node=\"eu-1\"}", "0x39 1x31")
            .with("tidings_cluster_node_alive{node=\"eu-1\"}", "1x40 0x30")
            .at(22, &[])
            .at(60, &[])
            .at(122, &[]),
        Case::new("a target answers wrongly, another one late")
            .with(&reason("counts"), "_x40 1 _x4 1 _x80")
            .with(&reason("late"), "1x120")
            .fires(22, 25, 45, &wrong),
        Case::new("a prober is gone").with("up{instance=\"v1\",job=\"tidings-probe\"}", "1x20 0x40 1x20").fires(
            14,
            20,
            33,
            "ticket TidingsProberDown{instance=\"v1\",job=\"tidings-probe\"}",
        ),
        Case::new("a certificate is renewed late")
            .with(expiry, &format!("{}x80 {}x60", 14 * 86_400 + 600, 90 * 86_400))
            .fires(20, 30, 45, expires),
        Case::new("a certificate is renewed very late")
            .with(expiry, &format!("{}x80 {}x60", 2 * 86_400 + 600, 90 * 86_400))
            .at(10, &[])
            .at(20, &[expires])
            .at(30, &[&expires.replace("ticket", "page"), expires])
            .at(45, &[]),
    ]
}
