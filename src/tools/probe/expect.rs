//! Response validation against the known contents of a probe swarm.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use tidings_protocol::is_private;
use tidings_protocol::{Counts, PeerAddr};

use crate::error::ProbeError;
use crate::session::Reply;

/// Public tracker checkers reject intervals outside this range, in seconds. The probe only warns.
const USUAL_INTERVALS: RangeInclusive<u32> = 300..=10_800;

/// Constraints on an announce response.
#[derive(Clone, Debug)]
pub(crate) struct Expected {
    /// The port of the announcing peer. No BEP forbids returning it, and opentracker does.
    pub own_port: u16,
    /// Port and source address of a peer that must be returned.
    pub required: Option<(u16, IpAddr)>,
    /// Ports of other peers that may be returned.
    pub allowed: Vec<u16>,
    /// A range, because trackers differ in whether they count the announcing peer.
    pub seeders: RangeInclusive<u32>,
    pub leechers: RangeInclusive<u32>,
    pub allow_stale: bool,
}

impl Expected {
    /// Returns the required peer as the tracker reported it, or the first violated constraint.
    pub(crate) fn validate(&self, reply: &Reply) -> Result<Option<PeerAddr>, ProbeError> {
        if reply.stale && !self.allow_stale {
            return Err(ProbeError::Stale);
        }
        if reply.interval == 0 {
            return Err(ProbeError::ZeroInterval);
        }
        let mut found = None;
        for peer in reply.peers.iter().filter(|peer| peer.port() != self.own_port) {
            match self.required {
                Some((port, ip)) if port == peer.port() => {
                    if !may_be_seen_as(ip, peer.ip()) {
                        return Err(ProbeError::Address { returned: *peer, ip });
                    }
                    found = Some(*peer);
                }
                _ if self.allowed.contains(&peer.port()) => {}
                _ => return Err(ProbeError::Unexpected(*peer)),
            }
        }
        if let (Some((port, _)), None) = (self.required, found) {
            return Err(ProbeError::Missing(port));
        }
        for (name, count, expected) in
            [("seeders", reply.seeders, &self.seeders), ("leechers", reply.leechers, &self.leechers)]
        {
            if let Some(count) = count.filter(|count| !expected.contains(count)) {
                return Err(ProbeError::Counts(format!("{count} {name}, expected {}", text(expected))));
            }
        }
        Ok(found)
    }
}

/// Requires scrape counts to match exactly.
pub(crate) fn validate_counts(counts: &Counts, expected: &Counts) -> Result<(), ProbeError> {
    let numbers = |counts: &Counts| [counts.seeders, counts.leechers, counts.completed];
    if numbers(counts) == numbers(expected) {
        return Ok(());
    }
    let text = |counts| {
        let [seeders, leechers, completed] = numbers(counts);
        format!("{seeders} seeders, {leechers} leechers and {completed} completed downloads")
    };
    Err(ProbeError::Counts(format!("{}, expected {}", text(counts), text(expected))))
}

/// Lists anomalies that do not fail the probe.
pub(crate) fn warnings(reply: &Reply, own_port: u16) -> Vec<String> {
    let mut warnings = Vec::new();
    if reply.peers.iter().any(|peer| peer.port() == own_port) {
        warnings.push("the announcing peer is returned to itself".into());
    }
    // A leecher that finds no seeder is asked to return early.
    if !USUAL_INTERVALS.contains(&reply.interval) && reply.seeders != Some(0) {
        warnings.push(format!("interval of {} s is outside the usual 300 to 10800 s", reply.interval));
    }
    if let Some(min) = reply.min_interval.filter(|min| *min > reply.interval) {
        warnings.push(format!("min interval of {min} s exceeds the interval of {} s", reply.interval));
    }
    if let Some(text) = &reply.warning {
        warnings.push(format!("tracker warning: {text}"));
    }
    if reply.stale {
        warnings.push("stale response: the peer list may be out of date".into());
    }
    warnings
}

/// Whether `seen` is a plausible external address for `local`. NAT, or a tracker with a configured external address,
/// rewrites private addresses. Public addresses never change.
pub(crate) fn may_be_seen_as(local: IpAddr, seen: IpAddr) -> bool {
    seen == local || (is_private(local) && !seen.is_loopback() && !seen.is_unspecified() && !seen.is_multicast())
}

fn text(range: &RangeInclusive<u32>) -> String {
    if range.start() == range.end() {
        range.start().to_string()
    } else {
        format!("{} to {}", range.start(), range.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: &str = "127.0.0.1";

    fn peer(text: &str) -> PeerAddr {
        let addr: std::net::SocketAddr = text.parse().unwrap();
        PeerAddr::new(addr.ip(), addr.port())
    }

    fn reply(peers: &[&str]) -> Reply {
        let peers = peers.iter().map(|text| peer(text)).collect();
        let seeders = Some(1);
        let leechers = Some(1);
        Reply { interval: 1800, min_interval: None, seeders, leechers, peers, warning: None, stale: false }
    }

    fn expected() -> Expected {
        Expected {
            own_port: 2,
            required: Some((1, LOCAL.parse().unwrap())),
            allowed: vec![3],
            seeders: 1..=1,
            leechers: 0..=1,
            allow_stale: false,
        }
    }

    #[test]
    fn requires_exact_peer_list() {
        let validate = |peers: &[&str]| expected().validate(&reply(peers)).map_err(|reason| reason.into_str());
        assert_eq!(validate(&["127.0.0.1:1"]), Ok(Some(peer("127.0.0.1:1"))));
        assert_eq!(validate(&["127.0.0.1:3", "127.0.0.1:1"]), Ok(Some(peer("127.0.0.1:1"))));
        assert_eq!(validate(&[]), Err("missing_peer"));
        assert_eq!(validate(&["127.0.0.1:3"]), Err("missing_peer"));
        assert_eq!(validate(&["127.0.0.1:1", "127.0.0.1:2"]), Ok(Some(peer("127.0.0.1:1"))));
        assert_eq!(validate(&["127.0.0.1:2"]), Err("missing_peer"));
        assert_eq!(validate(&["127.0.0.1:1", "127.0.0.1:4"]), Err("unexpected_peer"));
        assert_eq!(validate(&["127.0.0.1:1", "127.0.0.1:1"]), Ok(Some(peer("127.0.0.1:1"))));
        assert_eq!(validate(&["127.0.0.2:1"]), Err("wrong_address"));
    }

    #[test]
    fn validates_counts_and_intervals() {
        let validate = |change: fn(&mut Reply)| {
            let mut reply = reply(&["127.0.0.1:1"]);
            change(&mut reply);
            expected().validate(&reply).map(|_| warnings(&reply, 2).len()).map_err(|reason| reason.into_str())
        };
        assert_eq!(validate(|_| {}), Ok(0));
        assert_eq!(validate(|reply| reply.seeders = Some(0)), Err("counts"));
        assert_eq!(validate(|reply| reply.leechers = Some(2)), Err("counts"));
        assert_eq!(validate(|reply| (reply.seeders, reply.leechers) = (None, None)), Ok(0));
        assert_eq!(validate(|reply| reply.interval = 0), Err("interval"));
        assert_eq!(validate(|reply| reply.interval = 10_801), Ok(1));
        assert_eq!(validate(|reply| reply.peers.push(peer("127.0.0.1:1"))), Ok(0), "a seeder may be listed twice");
        assert_eq!(validate(|reply| reply.peers.push(peer("127.0.0.1:2"))), Ok(1));
        assert_eq!(validate(|reply| reply.min_interval = Some(20_000)), Ok(1));
        assert_eq!(validate(|reply| reply.min_interval = Some(0)), Ok(0));
        assert_eq!(validate(|reply| reply.min_interval = Some(1801)), Ok(1));
        assert_eq!(validate(|reply| reply.interval = 299), Ok(1));
        assert_eq!(validate(|reply| reply.warning = Some("old".into())), Ok(1));
        assert_eq!(validate(|reply| reply.stale = true), Err("stale"));
        let allowed = Expected { allow_stale: true, ..expected() };
        assert!(allowed.validate(&Reply { stale: true, ..reply(&["127.0.0.1:1"]) }).is_ok());
    }

    #[test]
    fn requires_exact_scrape_counts() {
        let expected = Counts { seeders: 1, leechers: 1, ..Counts::default() };
        assert_eq!(validate_counts(&expected, &expected), Ok(()));
        for wrong in [Counts::default(), Counts { completed: 1, ..expected }, Counts { leechers: 2, ..expected }] {
            assert!(matches!(validate_counts(&wrong, &expected), Err(ProbeError::Counts(_))));
        }
    }

    #[test]
    fn only_nat_may_change_an_address() {
        for (local, seen, valid) in [
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "192.0.2.1", true),
            ("127.0.0.1", "127.0.0.2", false),
            ("192.168.1.2", "203.0.113.9", true),
            ("192.168.1.2", "0.0.0.0", false),
            ("203.0.113.9", "203.0.113.9", true),
            ("203.0.113.9", "10.0.0.1", false),
            ("::1", "2001:db8::1", true),
        ] {
            assert_eq!(may_be_seen_as(local.parse().unwrap(), seen.parse().unwrap()), valid, "{local} {seen}");
        }
    }
}
