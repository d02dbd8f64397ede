//! The firewall rules that a new node needs, in the syntax of ufw and with the profiles of the Debian package.

use std::collections::BTreeSet;
use std::fmt::{Display, Write};
use std::net::{IpAddr, SocketAddr};

use tidings_config::Settings;

/// Returns the rules for this host and for the others, which are `members` and those among `cluster.seeds`.
pub(super) fn hint(settings: &Settings, members: &[IpAddr]) -> String {
    let cluster = &settings.cluster;
    let own = cluster.advertise_host.as_deref().and_then(|host| host.parse::<IpAddr>().ok());
    let seeds = cluster.seeds.iter().filter_map(|seed| Some(seed.parse::<SocketAddr>().ok()?.ip()));
    let mut text =
        "If ufw guards this host, open the ports with the profiles of the package:\n  ufw allow Tidings\n".to_owned();
    for other in seeds.chain(members.iter().copied()).filter(|ip| Some(*ip) != own).collect::<BTreeSet<_>>() {
        let _ = writeln!(text, "  {}", admit(other));
    }
    if let Some(own) = own {
        let _ = writeln!(text, "Each other host must admit this one:\n  {}", admit(own));
    }
    text
}

/// Returns the rule that opens the cluster's ports to a node.
pub(super) fn admit(node: impl Display) -> String {
    format!("ufw allow from {node} to any app TidingsCluster")
}
