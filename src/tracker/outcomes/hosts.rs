//! Estimates whether failed requests come from many hosts, or from a few that keep retrying.
//!
//! A thousand refusals of one broken client need no attention, but one refusal each of a thousand clients does. So for
//! each transport and [`Reason`], requests are counted in a few buckets, by a hash of the client's host. Before the
//! health checks judge a count, they subtract what the busiest hosts have contributed: see [`HostCounts::excess`].

use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use foldhash::quality::RandomState;
use tidings_protocol::is_private;
use tidings_telemetry::outcome::{Outcome, Reason};
use tidings_telemetry::trace::{Caller, Transport};

use super::request::Subject;

const BUCKETS: usize = 64;
/// The number of hosts that a problem must affect before it is attributed to the tracker instead of the clients.
const MIN_HOSTS: usize = 5;

/// Request counts in buckets, which a keyed hash of the client's host selects. No address is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostCounts(pub [u32; BUCKETS]);

impl Default for HostCounts {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl HostCounts {
    /// Adds the counts of another period.
    pub fn extend(&mut self, other: &Self) {
        for (sum, count) in self.0.iter_mut().zip(other.0) {
            *sum = sum.saturating_add(count);
        }
    }

    /// Returns the number of requests to disregard because a few hosts have caused them.
    ///
    /// Each bucket is capped at the count of the fifth largest, and the result is what that removes. For the counts
    /// 900, 3, 2, 2 and 2, it is 899. If fewer than five buckets are in use, it is all requests.
    pub fn excess(mut self) -> u64 {
        self.0.sort_unstable_by(|one, other| other.cmp(one));
        let common = self.0[MIN_HOSTS - 1];
        self.0.iter().map(|count| u64::from(count.saturating_sub(common))).sum()
    }
}

/// Counts refusals, failures and warnings by host.
///
/// Addresses that may be proxies are left out, so their requests are never disregarded as those of a single client.
pub struct AffectedHosts {
    hasher: RandomState,
    /// Indexed by transport, then reason.
    buckets: Box<[[AtomicU32; BUCKETS]]>,
}

impl Default for AffectedHosts {
    fn default() -> Self {
        let buckets = (0..Transport::ALL.len() * Reason::ALL.len()).map(|_| [const { AtomicU32::new(0) }; BUCKETS]);
        Self { hasher: RandomState::default(), buckets: buckets.collect() }
    }
}

impl AffectedHosts {
    pub(super) fn add(&self, caller: &Caller, reason: Reason, count: u64) {
        if may_be_proxy(caller, reason) {
            return;
        }
        let bucket = bucket(&self.hasher, caller.ip);
        self.buckets(caller.transport, reason)[bucket].fetch_add(u32::try_from(count).unwrap_or(u32::MAX), Relaxed);
    }

    /// Returns the counts since the last call, and resets them.
    pub fn take(&self, transport: Transport, reason: Reason) -> HostCounts {
        HostCounts(self.buckets(transport, reason).each_ref().map(|bucket| bucket.swap(0, Relaxed)))
    }

    fn buckets(&self, transport: Transport, reason: Reason) -> &[AtomicU32; BUCKETS] {
        &self.buckets[transport as usize * Reason::ALL.len() + reason as usize]
    }
}

fn bucket(hasher: &RandomState, ip: IpAddr) -> usize {
    hasher.hash_one(Subject::Client(ip).normalized()) as usize % BUCKETS
}

/// Whether the address may be that of a proxy or NAT, with any number of clients behind it.
fn may_be_proxy(caller: &Caller, reason: Reason) -> bool {
    // The source of a datagram can be forged, so an invalid one from a private address is no sign of a proxy. A refusal
    // is different: the rule that caused it also applies to any real clients behind that address.
    let is_genuine = caller.transport != Transport::Udp || reason.outcome() == Outcome::Refused;
    matches!(reason, Reason::UntrustedProxy | Reason::BadProxy | Reason::MissingProxyHeader)
        || is_genuine && is_private(caller.ip)
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    fn excess(addresses: impl Iterator<Item = String>, reason: Reason) -> u64 {
        let hosts = AffectedHosts::default();
        for address in addresses {
            hosts.add(&Caller::udp(address.parse().unwrap()), reason, 1);
        }
        let excess = hosts.take(Transport::Udp, reason).excess();
        assert_eq!(hosts.take(Transport::Udp, reason), HostCounts::default());
        excess
    }

    #[test]
    fn what_a_few_hosts_cause_is_excess_unless_they_are_proxies() {
        let many = || (0..200).map(|at| format!("198.51.100.{at}"));
        let one = |address: &str| repeat_n(address.to_owned(), 1000);
        assert_eq!(excess((0..200).map(|at| format!("2001:db8::{at}")), Reason::ClientRateLimit), 200);
        assert!(excess(many(), Reason::ClientRateLimit) < 100);
        assert!(excess(many().chain(one("203.0.113.1")), Reason::ClientRateLimit) > 950);
        assert_eq!(excess(one("10.0.0.1"), Reason::ClientRateLimit), 0);
        assert_eq!(excess(one("10.0.0.1"), Reason::BadConnectionId), 1000);
    }
}
