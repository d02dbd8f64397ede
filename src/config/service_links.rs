//! Detection of Kubernetes service link variables.
//!
//! Kubernetes injects Docker-style link variables for every service in a namespace. For a service named `tidings*`
//! they share the prefix of the settings, and would otherwise be rejected as unknown.

use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, SocketAddr};

const PREFIX: &str = "TIDINGS_";
const PROTOCOLS: [&str; 3] = ["tcp", "udp", "sctp"];

/// Returns the sorted names of the `TIDINGS_*` variables that are ignored as Kubernetes service links.
pub fn service_links(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Vec<String> {
    let is_link = |(name, value): &(OsString, OsString)| is_service_link(&name.to_string_lossy(), value);
    let mut names: Vec<String> =
        variables.into_iter().filter(is_link).map(|(name, _)| name.to_string_lossy().into_owned()).collect();
    names.sort_unstable();
    names
}

/// Checks both the name and the value. A service named `tidings-x` produces:
///
/// ```text
/// TIDINGS_X_SERVICE_HOST=10.0.0.1             TIDINGS_X_PORT_80_TCP=tcp://10.0.0.1:80
/// TIDINGS_X_SERVICE_PORT=80                   TIDINGS_X_PORT_80_TCP_PROTO=tcp
/// TIDINGS_X_SERVICE_PORT_ANNOUNCE=80          TIDINGS_X_PORT_80_TCP_PORT=80
/// TIDINGS_X_PORT=tcp://10.0.0.1:80            TIDINGS_X_PORT_80_TCP_ADDR=10.0.0.1
/// ```
pub(super) fn is_service_link(name: &str, value: &OsStr) -> bool {
    // Two underscores separate the section and the key of a setting.
    let (Some(rest), Some(value)) = (name.strip_prefix(PREFIX).filter(|rest| !rest.contains("__")), value.to_str())
    else {
        return false;
    };
    // Restore the underscore so that the suffix checks also match a service named exactly `tidings`.
    let rest = format!("_{rest}");
    let is_ip = value.parse::<IpAddr>().is_ok();
    let is_port = value.parse::<u16>().is_ok();
    if rest.ends_with("_SERVICE_HOST") {
        return is_ip;
    }
    if rest.ends_with("_SERVICE_PORT") || rest.contains("_SERVICE_PORT_") {
        return is_port;
    }
    if rest.ends_with("_PORT") && is_url(value) {
        return true;
    }
    let Some((_, port)) = rest.rsplit_once("_PORT_") else { return false };
    match port.split('_').collect::<Vec<_>>()[..] {
        [number, protocol] if is_number(number, protocol) => is_url(value),
        [number, protocol, "PROTO"] if is_number(number, protocol) => value.eq_ignore_ascii_case(protocol),
        [number, protocol, "PORT"] if is_number(number, protocol) => value == number,
        [number, protocol, "ADDR"] if is_number(number, protocol) => is_ip,
        _ => false,
    }
}

fn is_number(number: &str, protocol: &str) -> bool {
    number.parse::<u16>().is_ok() && PROTOCOLS.contains(&&*protocol.to_ascii_lowercase())
}

fn is_url(value: &str) -> bool {
    value.split_once("://").is_some_and(|(protocol, address)| {
        PROTOCOLS.contains(&protocol) && (address.parse::<SocketAddr>().is_ok() || is_bare_v6(address))
    })
}

/// Some versions write an IPv6 address without brackets.
fn is_bare_v6(address: &str) -> bool {
    let parts = address.rsplit_once(':');
    parts.is_some_and(|(ip, port)| ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6()) && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_links_have_an_exact_form() {
        for (name, value) in [
            ("SERVICE_HOST", "10.96.0.9"),
            ("SERVICE_PORT", "6969"),
            ("SERVICE_PORT_ANNOUNCE", "6969"),
            ("SERVICE_PORT_HTTP_ANNOUNCE", "6969"),
            ("PORT", "udp://10.96.0.9:6969"),
            ("PORT", "tcp://[fd00::9]:6969"),
            ("PORT", "tcp://fd00::9:6969"),
            ("PORT_6969_UDP", "udp://10.96.0.9:6969"),
            ("PORT_6969_UDP_PROTO", "udp"),
            ("PORT_6969_UDP_PORT", "6969"),
            ("PORT_6969_UDP_ADDR", "10.96.0.9"),
            ("PORT_6969_SCTP_ADDR", "fd00::9"),
        ] {
            for service in ["", "ANNOUNCE_", "OPS_", "NODE_2_"] {
                let name = format!("TIDINGS_{service}{name}");
                assert!(is_service_link(&name, value.as_ref()), "{name}={value}");
            }
        }
        for (name, value) in [
            ("TIDINGS_PORT", "6969"),
            ("TIDINGS_PORT", "http://10.96.0.9:6969"),
            ("TIDINGS_PORT", "tcp://tracker:6969"),
            ("TIDINGS_PORT_6969_UDP_PORT", "6970"),
            ("TIDINGS_PORT_6969_UDP_ADDR", "tracker"),
            ("TIDINGS_PORT_6969_UDP_NAME", "10.96.0.9"),
            ("TIDINGS_PORT_ANNOUNCE_UDP", "udp://10.96.0.9:6969"),
            ("TIDINGS_SERVICE_HOST", "tracker"),
            ("TIDINGS_SERVICE_PORT", "0.0.0.0:80"),
            ("TIDINGS_SERVICE", "10.96.0.9"),
            ("TIDINGS_ADMIN_LISTEN", "10.96.0.9:80"),
            ("TIDINGS_OPS__SERVICE_HOST", "10.96.0.9"),
            ("TIDINGS_ANNOUNCE__PORT", "udp://10.96.0.9:6969"),
            ("TIDINGSX_SERVICE_HOST", "10.96.0.9"),
        ] {
            assert!(!is_service_link(name, value.as_ref()), "{name}={value}");
        }
    }
}
