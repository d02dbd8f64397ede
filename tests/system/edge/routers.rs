//! The router of the PoPs' provider.

use std::fs;
use std::path::Path;

use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::Process;

use super::pops::{POPS, bird};

#[derive(Clone, Copy, Debug)]
pub enum Provider {
    /// Offers BFD and IPv6, and honours GRACEFUL_SHUTDOWN.
    Bird,
    /// Offers no BFD, strips communities, and prefers PoP 1 as its customer.
    Frr,
    /// Offers no BFD, ignores communities, and prefers PoP 1 as its customer.
    OpenBgpd,
}

impl Provider {
    pub fn start(self, namespace: &Namespace, dir: &Path) -> Process {
        let conf = dir.join("router.conf");
        let (name, text) = match self {
            Self::Bird => {
                fs::write(&conf, bird_conf()).unwrap();
                return bird(namespace, &conf);
            }
            Self::Frr => ("frr", frr_conf()),
            Self::OpenBgpd => ("openbgpd", openbgpd_conf()),
        };
        fs::write(&conf, text).unwrap();
        let mut command = namespace.command(Path::new("unshare"));
        command.args(["--mount", "--pid", "--kill-child"]);
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/edge/router.sh")).arg(name).arg(conf);
        Process::logging_to(command, &dir.join("router.log"))
    }
}

/// Uses one path at a time, because the nodes of the PoPs do not share their swarms.
fn frr_conf() -> String {
    let session = |number| {
        let map = if number == 1 { "customer" } else { "peer" };
        format!(" neighbor 10.98.{number}.1 remote-as 64512\n neighbor 10.98.{number}.1 route-map {map} in\n")
    };
    let sessions: String = (1..=POPS).map(session).collect();
    format!(
        "route-map customer permit 1\n set community none\n set local-preference 200\n\
         route-map peer permit 1\n set community none\n\
         router bgp 64500\n bgp router-id 10.98.250.1\n maximum-paths 1\n{sessions}"
    )
}

fn openbgpd_conf() -> String {
    let sessions: String =
        (1..=POPS).map(|number| format!("neighbor 10.98.{number}.1 {{\nremote-as 64512\n}}\n")).collect();
    format!("AS 64500\nrouter-id 10.98.250.1\n{sessions}allow from any\nmatch from 10.98.1.1 set localpref 200\n")
}

/// Gives routes with the GRACEFUL_SHUTDOWN community the lowest preference, as RFC 8326 recommends.
fn bird_conf() -> String {
    let session = |number| {
        let options = "bfd on; debug { events }; connect delay time 1; connect retry time 3; error wait time 1, 5;";
        format!(
            "protocol bgp pop{number} {{ local 10.98.{number}.2 as 64500; neighbor 10.98.{number}.1 as 64512; \
             {options} ipv4 {{ import filter honor_gshut; export none; }}; }}\n\
             protocol bgp six{number} {{ local fd98:{number}::2 as 64500; neighbor fd98:{number}::1 as 64512; \
             {options} ipv6 {{ import filter honor_gshut; export none; }}; }}\n"
        )
    };
    let sessions: String = (1..=POPS).map(session).collect();
    format!(
        "router id 10.98.250.1;\nlog stderr all;\nprotocol device {{ }}\n\
         protocol kernel {{ debug {{ routes }}; ipv4 {{ import none; export all; }}; }}\n\
         protocol kernel {{ debug {{ routes }}; ipv6 {{ import none; export all; }}; }}\n\
         protocol bfd {{ interface \"*\" {{ min rx interval 100 ms; min tx interval 100 ms; multiplier 3; }}; }}\n\
         filter honor_gshut {{ if (65535, 0) ~ bgp_community then bgp_local_pref = 0; accept; }}\n{sessions}"
    )
}
