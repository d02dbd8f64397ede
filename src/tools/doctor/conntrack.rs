//! The check of connection tracking, which keeps an entry for every UDP client.

use std::process::{Command, Stdio};

use tidings_config::Settings;

use super::host::number;
use super::report::Report;

/// A separate table, because reloading cluster-configs/nftables.conf replaces the table defined there.
const TABLE: &str = "inet tidings_untracked";

/// Connection tracking in this network namespace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conntrack {
    pub entries: u64,
    pub max: u64,
    /// The firewall rules, in the syntax of nft or iptables-save; `None` if they cannot be read.
    pub rules: Option<String>,
}

impl Conntrack {
    pub(super) fn gather() -> Option<Self> {
        let entries = number("/proc/sys/net/netfilter/nf_conntrack_count")?;
        let max = number("/proc/sys/net/netfilter/nf_conntrack_max")?;
        Some(Self { entries, max, rules: rules() })
    }

    pub(super) fn check(&self, settings: &Settings, report: &mut Report) {
        let mut ports: Vec<u16> = settings.announce.udp_listen.iter().map(|addr| addr.port()).collect();
        ports.sort_unstable();
        ports.dedup();
        let mut exemptable = Vec::new();
        match &self.rules {
            None => report.skip("conntrack", "cannot read the firewall rules (requires root and nft or iptables-save)"),
            Some(rules) => {
                for port in ports {
                    match dependence(rules, port) {
                        Dependence::None if uses_conntrack(rules) && !is_exempt(rules, port) => exemptable.push(port),
                        Dependence::Certain if exemptions(rules, port).contains(&true) => {
                            report_broken_exemption(rules, port, report);
                        }
                        _ => {}
                    }
                }
            }
        }
        let Self { entries, max, .. } = self;
        let fill = entries * 100 / max.max(&1);
        if fill >= 70 {
            let problem = format!("the conntrack table is {fill} % full ({entries} of {max})");
            let effect = "When it is full, packets from new clients are dropped, visible only in the kernel log.";
            let finding = report.advise("conntrack", problem, effect, "enlarge it, on the host".into());
            finding.fixed_by(format!("sysctl -w net.netfilter.nf_conntrack_max={}", (max * 4).max(1 << 20)));
        }
        for port in exemptable {
            let problem = format!("connection tracking is enabled for UDP port {port}");
            let effect = "Each client occupies an entry for at least 30 s, and a full table drops new clients.";
            report.advise("conntrack", problem, effect, "exempt the port from tracking".into()).fixed_by(format!(
                "nft 'table {TABLE} {{ \
                 chain prerouting {{ type filter hook prerouting priority raw; udp dport {port} notrack; }}; \
                 chain output {{ type filter hook output priority raw; udp sport {port} notrack; }}; }}'"
            ));
        }
    }
}

fn report_broken_exemption(rules: &str, port: u16, report: &mut Report) {
    let finding = report.advise(
        "conntrack",
        format!("UDP port {port} has a notrack rule, but a DNAT or `ct state new` rule needs it to be tracked"),
        "Untracked datagrams match neither kind of rule, so the UDP clients that depend on it get no reply.",
        "delete the notrack rules".into(),
    );
    if rules.contains(TABLE) {
        finding.fixed_by(format!("nft delete table {TABLE}"));
    }
}

fn uses_conntrack(rules: &str) -> bool {
    rules.lines().map(str::trim).filter(|line| !line.starts_with('#')).any(|line| {
        ["ct state", "ct status", "conntrack", "-m state", "masquerade", "MASQUERADE", "dnat", "snat", "DNAT", "SNAT"]
            .iter()
            .any(|word| line.contains(word))
    })
}

/// Whether a UDP port is exempt from tracking in both directions. Replies alone would also create entries.
fn is_exempt(rules: &str, port: u16) -> bool {
    exemptions(rules, port) == [true; 2]
}

/// Whether a UDP port is exempt from tracking for requests, and for replies.
fn exemptions(rules: &str, port: u16) -> [bool; 2] {
    let rules = rules.to_ascii_lowercase();
    let exempts = |hook: &str, side: &str| {
        let mut applies = false;
        rules.lines().any(|line| {
            // nft prints the hook once per chain; iptables-save prints it in every rule.
            if line.contains(" hook ") || line.starts_with("-a ") {
                applies = line.contains(hook);
            }
            applies
                && line.contains("notrack")
                && may_match_udp(line)
                && (!line.contains("port") || line.contains(side) && names_port(line, port))
        })
    };
    [exempts("prerouting", "dport"), exempts("output", "sport")]
}

/// Whether traffic on a UDP port stops without connection tracking. In doubt, nothing is advised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Dependence {
    None,
    Possible,
    Certain,
}

/// Looks for rules that translate the destination of the port's datagrams, or let them pass only if tracked.
fn dependence(rules: &str, port: u16) -> Dependence {
    let of_rule = |rule: &str| {
        let has = |words: &[&str]| rule.split([' ', ',']).any(|word| words.contains(&word));
        // Replies would need a rule of their own.
        if rule.starts_with(":output drop") || rule.contains("hook output") && rule.contains("policy drop") {
            return Dependence::Possible;
        }
        let translates = has(&["dnat", "redirect"]) && !rule.contains("ct status") && !rule.contains("--ctstate");
        let admits_new = rule.contains("state") && has(&["new"]) && !has(&["untracked", "drop", "reject"]);
        let names_other_ports = rule.contains("port") && !rule.contains('@') && !rule.contains("match-set");
        match (translates || admits_new) && may_match_udp(rule) {
            true if names_port(rule, port) && (translates || has(&["accept"])) => Dependence::Certain,
            true if names_port(rule, port) || !names_other_ports => Dependence::Possible,
            _ => Dependence::None,
        }
    };
    let rules = rules.to_ascii_lowercase();
    rules.lines().map(str::trim).filter(|line| !line.starts_with('#')).map(of_rule).max().unwrap_or(Dependence::None)
}

fn may_match_udp(rule: &str) -> bool {
    rule.contains("udp") || !rule.contains("tcp")
}

/// Whether a rule has this port, alone or in a range such as `6000-7000` or `6000:7000`.
fn names_port(rule: &str, port: u16) -> bool {
    let in_range = |word: &str| {
        let (low, high) = word.split_once(['-', ':'])?;
        Some((low.parse::<u16>().ok()?..=high.parse().ok()?).contains(&port))
    };
    rule.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word.parse() == Ok(port))
        || rule.split([' ', ',']).any(|word| in_range(word) == Some(true))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_nft_and_iptables_rules() {
        for tracking in [
            "chain input { ct state established,related accept }",
            "-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
            "-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE",
        ] {
            assert!(uses_conntrack(tracking), "{tracking}");
        }
        for plain in ["", "# conntrack is not used", "-A INPUT -p udp --dport 6969 -j ACCEPT", "udp dport 6969 accept"]
        {
            assert!(!uses_conntrack(plain), "{plain}");
        }
        let nft = |arriving: &str, leaving: &str| {
            let chain =
                |hook: &str, rule: &str| format!("type filter hook {hook} priority raw; policy accept;\n{rule}\n");
            is_exempt(&(chain("prerouting", arriving) + &chain("output", leaving)), 6969)
        };
        assert!(nft("udp dport 6969 notrack", "udp sport { 6969, 6970 } notrack"));
        assert!(nft("notrack", "notrack"));
        let replies = "udp sport 6969 notrack";
        for other in ["", "udp dport 53 notrack", "tcp dport 6969 notrack", "udp dport 6969 accept", replies] {
            assert!(!nft(other, replies), "{other}");
        }
        // Replies are tracked, too.
        assert!(!nft("udp dport 6969 notrack", "") && !nft("udp dport 6969 notrack", "udp dport 6969 notrack"));
        let arriving = "-A PREROUTING -p udp -m udp --dport 6969 -j CT --notrack\n";
        assert!(!is_exempt(arriving, 6969));
        assert!(is_exempt(&format!("{arriving}-A OUTPUT -p udp -m udp --sport 6969 -j NOTRACK"), 6969));
    }

    #[test]
    fn finds_rules_that_need_tracking() {
        for needing in [
            "udp dport 6969 dnat to 172.17.0.2",
            "udp dport 80 redirect to :6969",
            "udp dport 6000-7000 ct state new accept",
            "-A DOCKER ! -i docker0 -p udp -m udp --dport 1337 -j DNAT --to-destination 172.17.0.2:6969",
            "-A INPUT -p udp -m conntrack --ctstate NEW,ESTABLISHED -m udp --dport 6969 -j ACCEPT",
        ] {
            assert_eq!(dependence(needing, 6969), Dependence::Certain, "{needing}");
        }
        for doubtful in [
            "ip daddr 192.0.2.1 dnat ip to 10.0.0.2",
            "udp dport @ports dnat to 10.0.0.2",
            "type filter hook output priority filter; policy drop;",
            ":OUTPUT DROP [0:0]",
            "-A INPUT -p udp -m conntrack --ctstate NEW -j UDP",
            "-A ufw-track-output -p udp -m conntrack --ctstate NEW -j ACCEPT",
            "-A KUBE-SEP-X -p udp -m udp -j DNAT --to-destination 10.0.0.9:53",
        ] {
            assert_eq!(dependence(doubtful, 6969), Dependence::Possible, "{doubtful}");
        }
        for other in [
            "tcp dport 6969 dnat to 172.17.0.2",
            "udp dport 53 redirect to :5353",
            "ct status dnat accept",
            "ct state established,related accept",
            "udp dport 6969 ct state new,untracked accept",
            "-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE",
        ] {
            assert_eq!(dependence(other, 6969), Dependence::None, "{other}");
        }
    }
}
