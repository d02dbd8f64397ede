//! The firewall rules that a new node needs, in the syntax of ufw and with the profiles of the Debian package.

use std::collections::BTreeSet;
use std::fmt::{Display, Write};
use std::net::{IpAddr, SocketAddr};

use tidings_config::Settings;

/// Returns the rules for this host and for the others, which are `members` and those among `cluster.seeds`.
pub(super) fn hint(settings: &Settings, members: &[IpAddr]) -> String {
    let cluster = &settings.cluster;
    let own = own_address(settings);
    let seeds = cluster.seeds.iter().filter_map(|seed| Some(seed.parse::<SocketAddr>().ok()?.ip()));
    let mut text =
        "If ufw guards this host, open the ports with the profiles of the package:\n  ufw allow Tidings\n".to_owned();
    for other in seeds.chain(members.iter().copied()).filter(|ip| Some(*ip) != own).collect::<BTreeSet<_>>() {
        let _ = writeln!(text, "  {}", admit(other));
    }
    text + &hint_for_others(settings)
}

/// Returns the rule that the other hosts need for this one, or nothing if it advertises a name.
pub(super) fn hint_for_others(settings: &Settings) -> String {
    let hint = |own| format!("Each other host that ufw guards must admit this one:\n  {}\n", admit(own));
    own_address(settings).map(hint).unwrap_or_default()
}

fn own_address(settings: &Settings) -> Option<IpAddr> {
    settings.cluster.advertise_host.as_deref()?.parse().ok()
}

/// Returns the rule that opens the cluster's ports to a node.
pub(super) fn admit(node: impl Display) -> String {
    format!("ufw allow from {node} to any app TidingsCluster")
}
