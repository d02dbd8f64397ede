//! What the system grants: buffers, descriptors, connection tracking, a clock.

use std::fs;
use std::process::{Command, Stdio};

use rustix::process::{Resource, getrlimit};

use super::report::{Check, Report};
use crate::descriptors::fit_connections;
use tidings_common::config::Settings;
use tidings_node::net::bind::UDP_RECEIVE_BUFFER;
use tidings_node::net::{bind, is_clock_synchronised};

/// Under load, a receive buffer smaller than this overflows while its thread waits to be scheduled.
const SMALL_BUFFER: u64 = 1 << 20;

/// What was found out about this host; `None` where that failed.
#[derive(Clone, Debug, Default)]
pub struct HostFacts {
    /// The bytes of receive buffer that a UDP socket gets when it asks for [`UDP_RECEIVE_BUFFER`].
    pub receive_buffer: Option<u64>,
    pub rmem_max: Option<u64>,
    /// The most descriptors that a process of this user may have.
    pub descriptors: Option<u64>,
    pub conntrack: Option<Conntrack>,
    /// Whether the kernel's clock follows a time server.
    pub synchronised: Option<bool>,
}

/// Connection tracking in this network namespace.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conntrack {
    pub entries: u64,
    pub most: u64,
    /// Whether any rule makes the kernel track connections; `None` if the rules cannot be read.
    pub in_use: Option<bool>,
    /// Whether rules exempt the announce port.
    pub exempt: bool,
}

impl HostFacts {
    pub fn gather(settings: &Settings) -> Self {
        Self {
            receive_buffer: granted(),
            rmem_max: number("/proc/sys/net/core/rmem_max"),
            // None means that there is no limit, which is enough in any case.
            descriptors: Some(getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)),
            conntrack: Conntrack::gather(settings),
            synchronised: is_clock_synchronised(),
        }
    }

    pub fn check(&self, settings: &Settings, report: &mut Report) {
        self.check_receive_buffer(settings, report);
        match self.descriptors {
            None => report.skip(Check::Descriptors, "the limit cannot be read"),
            Some(limit) => {
                if let Some(text) = fit_connections(&mut settings.clone(), Some(limit)) {
                    report.warning(
                        Check::Descriptors,
                        text.split(';').next().unwrap_or_default().to_owned(),
                        "The node closes idle HTTP connections earlier than the settings say, and refuses new ones under load.",
                        "set LimitNOFILE=65536 in the unit (systemctl edit tidings), or run docker with --ulimit nofile=65536"
                            .into(),
                    );
                }
            }
        }
        match &self.conntrack {
            None => report.skip(Check::Conntrack, "the kernel tracks no connections here, or hides it"),
            Some(conntrack) => conntrack.check(settings, report),
        }
        match self.synchronised {
            None => report.skip(Check::Clock, "the kernel does not say whether the clock is synchronised"),
            Some(true) => {}
            Some(false) => report.warning(
                Check::Clock,
                "the clock of this host follows no time server".into(),
                "It drifts. From 60 s off, the node is refused by its cluster; certificates seem invalid, too.",
                "apt-get install chrony && chronyc waitsync, or timedatectl set-ntp true".into(),
            ),
        }
    }

    fn check_receive_buffer(&self, settings: &Settings, report: &mut Report) {
        if settings.announce.udp.is_empty() {
            return;
        }
        let Some(granted) = self.receive_buffer else {
            return report.skip(Check::ReceiveBuffer, "no UDP socket can be opened");
        };
        let asked = UDP_RECEIVE_BUFFER as u64;
        if granted >= asked {
            return;
        }
        let most = self.rmem_max.map_or(String::new(), |most| format!(" (net.core.rmem_max is {most})"));
        let problem = format!("a UDP socket gets a receive buffer of {granted} bytes instead of {asked}{most}");
        let effect = "The kernel drops datagrams when they come in bursts, and clients announce again after 15 s.";
        let action =
            format!("sysctl -w net.core.rmem_max={asked}, and the same line in /etc/sysctl.d/tidings.conf; restart");
        if granted < SMALL_BUFFER {
            report.error(Check::ReceiveBuffer, problem, effect, action);
        } else {
            report.warning(Check::ReceiveBuffer, problem, effect, action);
        }
    }
}

impl Conntrack {
    fn gather(settings: &Settings) -> Option<Self> {
        let entries = number("/proc/sys/net/netfilter/nf_conntrack_count")?;
        let most = number("/proc/sys/net/netfilter/nf_conntrack_max")?;
        let rules = rules();
        let in_use = rules.as_ref().map(|rules| tracks(rules));
        let exempt = rules.is_some_and(|rules| settings.announce.udp.iter().all(|addr| is_exempt(&rules, addr.port())));
        Some(Self { entries, most, in_use, exempt })
    }

    fn check(&self, settings: &Settings, report: &mut Report) {
        let &Self { entries, most, in_use, exempt } = self;
        let port = settings.announce.udp.first().map_or(6969, |addr| addr.port());
        // Not in the table of cluster-configs/nftables.conf, which is replaced whenever that file is loaded.
        let exempting = format!(
            "nft 'table inet tidings_untracked {{ \
             chain prerouting {{ type filter hook prerouting priority raw; udp dport {port} notrack; }}; \
             chain output {{ type filter hook output priority raw; udp sport {port} notrack; }}; }}'; \
             or sysctl -w net.netfilter.nf_conntrack_max={}",
            (most * 4).max(1 << 20)
        );
        let fill = entries * 100 / most.max(1);
        if fill >= 70 {
            let problem = format!("the table of tracked connections is {fill} % full ({entries} of {most})");
            let effect = "When it is full, the kernel drops packets of new clients, and says so only in its own log.";
            if fill >= 90 {
                report.error(Check::Conntrack, problem, effect, exempting);
            } else {
                report.warning(Check::Conntrack, problem, effect, exempting);
            }
        } else if in_use == Some(true) && !exempt && !settings.announce.udp.is_empty() {
            report.warning(
                Check::Conntrack,
                format!("the firewall tracks connections, UDP port {port} among them"),
                "Each client takes an entry for 30 s or more, and a full table loses new clients.",
                exempting,
            );
        } else if in_use.is_none() {
            report.skip(Check::Conntrack, "the rules of the firewall cannot be read (as root: nft or iptables-save)");
        }
    }
}

/// Whether rules make the kernel track connections.
pub(super) fn tracks(rules: &str) -> bool {
    rules.lines().map(str::trim).filter(|line| !line.starts_with('#')).any(|line| {
        ["ct state", "ct status", "conntrack", "-m state", "masquerade", "MASQUERADE", "dnat", "snat", "DNAT", "SNAT"]
            .iter()
            .any(|word| line.contains(word))
    })
}

/// Whether rules exempt a UDP port from tracking: what arrives there, and the replies, which would make an entry as well.
pub(super) fn is_exempt(rules: &str, port: u16) -> bool {
    let (rules, port) = (rules.to_ascii_lowercase(), port.to_string());
    let exempts = |hook: &str, side: &str| {
        let mut applies = false;
        rules.lines().any(|line| {
            // nft names the hook once, ahead of the rules of a chain; iptables-save names it in each rule.
            if line.contains(" hook ") || line.starts_with("-a ") {
                applies = line.contains(hook);
            }
            let mut words = line.split(|c: char| !c.is_ascii_alphanumeric());
            applies
                && line.contains("notrack")
                && (line.contains("udp") || !line.contains("tcp"))
                && (!line.contains("port") || line.contains(side) && words.any(|word| word == port))
        })
    };
    exempts("prerouting", "dport") && exempts("output", "sport")
}

/// The rules of the firewall, as `nft` and `iptables-save` print them; `None` if neither can.
fn rules() -> Option<String> {
    let shown = |program: &str, args: &[&str]| {
        let output = Command::new(program).args(args).stdin(Stdio::null()).stderr(Stdio::null()).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let all = [shown("nft", &["list", "ruleset"]), shown("iptables-save", &[]), shown("ip6tables-save", &[])];
    all.iter().any(Option::is_some).then(|| all.into_iter().flatten().collect())
}

/// The receive buffer that a UDP socket of this user gets, in bytes of datagrams.
fn granted() -> Option<u64> {
    let socket = bind::udp((std::net::Ipv4Addr::LOCALHOST, 0).into(), false)
        .or_else(|_| bind::udp((std::net::Ipv6Addr::LOCALHOST, 0).into(), false));
    // The kernel doubles what is asked for, for its own bookkeeping, and reports that.
    Some(socket2::SockRef::from(&socket.ok()?).recv_buffer_size().ok()? as u64 / 2)
}

fn number(path: &str) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}
