//! Checks of kernel resources: receive buffers, file descriptors, conntrack and clock synchronisation.

use std::fs;
use std::process::{Command, Stdio};

use rustix::process::{Resource, getrlimit};
use tidings_config::Settings;
use tidings_node::server::descriptors::fit_connections;
use tidings_tracker::net::bind::UDP_RECEIVE_BUFFER;
use tidings_tracker::net::{bind, is_clock_synchronised};

use super::report::{Check, Report};

/// Under load, a receive buffer smaller than this overflows while its thread waits to be scheduled.
const MIN_RECEIVE_BUFFER: u64 = 1 << 20;

/// Fields are `None` if the value could not be determined.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostFacts {
    /// Receive buffer size in bytes that the kernel grants for a request of [`UDP_RECEIVE_BUFFER`].
    pub receive_buffer: Option<u64>,
    pub rmem_max: Option<u64>,
    /// Hard limit on open files.
    pub descriptors: Option<u64>,
    pub conntrack: Option<Conntrack>,
    /// Whether the clock is synchronised by NTP.
    pub synchronised: Option<bool>,
}

/// Connection tracking in this network namespace.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Conntrack {
    pub entries: u64,
    pub max: u64,
    /// Whether any firewall rule enables tracking; `None` if the rules cannot be read.
    pub in_use: Option<bool>,
    /// Whether rules exempt the announce port.
    pub exempt: bool,
}

impl HostFacts {
    pub(crate) fn gather(settings: &Settings) -> Self {
        Self {
            receive_buffer: granted(),
            rmem_max: number("/proc/sys/net/core/rmem_max"),
            // `getrlimit` returns `None` for unlimited.
            descriptors: Some(getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)),
            conntrack: Conntrack::gather(settings),
            synchronised: is_clock_synchronised(),
        }
    }

    pub(crate) fn check(&self, settings: &Settings, report: &mut Report) {
        self.check_receive_buffer(settings, report);
        match self.descriptors {
            None => report.skip(Check::Descriptors, "cannot read the open file limit"),
            Some(limit) => {
                if fit_connections(&mut settings.clone(), Some(limit)).is_some() {
                    let connections = settings.limits.max_http_connections;
                    report.warning(
                        Check::Descriptors,
                        format!("the open file limit ({limit}) is too low for {connections} HTTP connections"),
                        "The node lowers limits.max_http_connections, so it evicts and rejects connections sooner.",
                        "set LimitNOFILE=65536 (systemctl edit tidings) or --ulimit nofile=65536 (Docker)".into(),
                    );
                }
            }
        }
        match &self.conntrack {
            None => report.skip(Check::Conntrack, "conntrack is not loaded or not visible"),
            Some(conntrack) => conntrack.check(settings, report),
        }
        match self.synchronised {
            None => report.skip(Check::Clock, "cannot read the clock synchronisation status"),
            Some(true) => {}
            Some(false) => report.warning(
                Check::Clock,
                "the system clock is not synchronised".into(),
                "The cluster rejects this node at 60 s of drift, and certificate validation may fail.",
                "apt-get install chrony && chronyc waitsync, or timedatectl set-ntp true".into(),
            ),
        }
    }

    fn check_receive_buffer(&self, settings: &Settings, report: &mut Report) {
        if settings.announce.udp_listen.is_empty() {
            return;
        }
        let Some(granted) = self.receive_buffer else {
            return report.skip(Check::ReceiveBuffer, "cannot open a UDP socket");
        };
        let requested = UDP_RECEIVE_BUFFER as u64;
        if granted >= requested {
            return;
        }
        let max = self.rmem_max.map_or(String::new(), |max| format!(" (net.core.rmem_max is {max})"));
        let problem = format!("the UDP receive buffer is {granted} bytes instead of {requested}{max}");
        let effect = "The kernel drops datagrams during bursts, and clients wait 15 s before retrying.";
        let action =
            format!("sysctl -w net.core.rmem_max={requested}, persist it in /etc/sysctl.d/tidings.conf, then restart");
        if granted < MIN_RECEIVE_BUFFER {
            report.error(Check::ReceiveBuffer, problem, effect, action);
        } else {
            report.warning(Check::ReceiveBuffer, problem, effect, action);
        }
    }
}

impl Conntrack {
    fn gather(settings: &Settings) -> Option<Self> {
        let entries = number("/proc/sys/net/netfilter/nf_conntrack_count")?;
        let max = number("/proc/sys/net/netfilter/nf_conntrack_max")?;
        let rules = rules();
        let in_use = rules.as_ref().map(|rules| uses_conntrack(rules));
        let exempt =
            rules.is_some_and(|rules| settings.announce.udp_listen.iter().all(|addr| is_exempt(&rules, addr.port())));
        Some(Self { entries, max, in_use, exempt })
    }

    fn check(&self, settings: &Settings, report: &mut Report) {
        let &Self { entries, max, in_use, exempt } = self;
        let port = settings.announce.udp_listen.first().map_or(6969, |addr| addr.port());
        // A separate table, because reloading cluster-configs/nftables.conf replaces the table defined there.
        let exempting = format!(
            "nft 'table inet tidings_untracked {{ \
             chain prerouting {{ type filter hook prerouting priority raw; udp dport {port} notrack; }}; \
             chain output {{ type filter hook output priority raw; udp sport {port} notrack; }}; }}'; \
             or sysctl -w net.netfilter.nf_conntrack_max={}",
            (max * 4).max(1 << 20)
        );
        let fill = entries * 100 / max.max(1);
        if fill >= 70 {
            let problem = format!("the conntrack table is {fill} % full ({entries} of {max})");
            let effect = "When it is full, packets from new clients are dropped, visible only in the kernel log.";
            if fill >= 90 {
                report.error(Check::Conntrack, problem, effect, exempting);
            } else {
                report.warning(Check::Conntrack, problem, effect, exempting);
            }
        } else if in_use == Some(true) && !exempt && !settings.announce.udp_listen.is_empty() {
            report.warning(
                Check::Conntrack,
                format!("connection tracking is enabled for UDP port {port}"),
                "Each client occupies an entry for at least 30 s, and a full table drops new clients.",
                exempting,
            );
        } else if in_use.is_none() {
            report.skip(Check::Conntrack, "cannot read the firewall rules (requires root and nft or iptables-save)");
        }
    }
}

pub(super) fn uses_conntrack(rules: &str) -> bool {
    rules.lines().map(str::trim).filter(|line| !line.starts_with('#')).any(|line| {
        ["ct state", "ct status", "conntrack", "-m state", "masquerade", "MASQUERADE", "dnat", "snat", "DNAT", "SNAT"]
            .iter()
            .any(|word| line.contains(word))
    })
}

/// Whether a UDP port is exempt from tracking in both directions. Replies alone would also create entries.
pub(super) fn is_exempt(rules: &str, port: u16) -> bool {
    let (rules, port) = (rules.to_ascii_lowercase(), port.to_string());
    let exempts = |hook: &str, side: &str| {
        let mut applies = false;
        rules.lines().any(|line| {
            // nft prints the hook once per chain; iptables-save prints it in every rule.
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

/// Returns the combined output of `nft` and `ip[6]tables-save`, or `None` if they all fail.
fn rules() -> Option<String> {
    let shown = |program: &str, args: &[&str]| {
        let output = Command::new(program).args(args).stdin(Stdio::null()).stderr(Stdio::null()).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let all = [shown("nft", &["list", "ruleset"]), shown("iptables-save", &[]), shown("ip6tables-save", &[])];
    all.iter().any(Option::is_some).then(|| all.into_iter().flatten().collect())
}

/// Returns the usable receive buffer size that this user's UDP sockets get, in bytes.
fn granted() -> Option<u64> {
    let socket = bind::udp((std::net::Ipv4Addr::LOCALHOST, 0).into(), false)
        .or_else(|_| bind::udp((std::net::Ipv6Addr::LOCALHOST, 0).into(), false));
    // The kernel reports twice the usable size, to account for its bookkeeping.
    Some(socket2::SockRef::from(&socket.ok()?).recv_buffer_size().ok()? as u64 / 2)
}

fn number(path: &str) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}
