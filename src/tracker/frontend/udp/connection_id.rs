//! Connection ids (BEP 15), which prove that a client's source address is not spoofed.

use std::hash::{Hash, Hasher};
use std::net::IpAddr;
use std::time::Duration;

use siphasher::sip::SipHasher24;
use tidings_protocol::udp::ConnectionId;

/// Lifetime of an id, in seconds. BEP 15 specifies two minutes, but uTorrent 3.5 keeps an id for up to an hour, and
/// libtorrent 2.1 keeps sending one that was refused (trap 1).
const MAX_AGE: u32 = 3600;
/// Maximum time by which the issuing node's clock may be ahead, in seconds.
const MAX_CLOCK_SKEW: u32 = 60;
/// An id whose time is off by more than this many seconds was probably not issued by any node. It exceeds all time zones.
const MAX_PLAUSIBLE_OFFSET: u32 = 86_400;

/// Stateless issuer and verifier of connection ids.
///
/// An id is 32 bits of Unix time, then 32 bits of keyed SipHash-2-4 over that time and the client's IPv4 address or
/// IPv6 /64 (clients reuse one id for all their addresses in a /64). The port is excluded because NAT may change it
/// between packets. Nodes that share the key accept each other's ids, so ids survive a failover.
///
/// An off-path attacker has to guess 32 bits for each address, and again every hour. Valid ids reveal nothing about the key.
#[derive(Clone)]
pub struct ConnectionIds {
    keys: Vec<SipHasher24>,
}

impl ConnectionIds {
    /// Time for which a client may use an id.
    pub const LIFETIME: Duration = Duration::from_secs(MAX_AGE as u64);

    /// The first key issues ids; all keys are accepted, which allows rotation.
    pub fn new(keys: &[[u8; 16]]) -> Self {
        Self { keys: keys.iter().map(SipHasher24::new_with_key).collect() }
    }

    /// Issues an id for the canonical address `ip`. `now` is in seconds since the Unix epoch.
    pub fn issue(&self, ip: IpAddr, now: u32) -> ConnectionId {
        let tag = self.keys.first().map_or(0, |key| tag(key, ip, now));
        ConnectionId(u64::from(now) << 32 | u64::from(tag))
    }

    /// Derives a key for another purpose, which changes whenever the issuing key is rotated.
    pub fn derive_key(&self, purpose: &str) -> [u8; 16] {
        let key = self.keys.first().map(SipHasher24::key).unwrap_or_default();
        siphasher::sip128::SipHasher24::new_with_key(&key).hash(purpose.as_bytes()).as_bytes()
    }

    /// Whether `id` looks as if a node had issued it, with whatever key. One in 25,000 random ids does.
    pub(super) fn is_plausible(id: ConnectionId, now: u32) -> bool {
        now.abs_diff(issued_at(id)) <= MAX_PLAUSIBLE_OFFSET
    }

    /// Whether `id` was issued for `ip` and has not expired.
    pub fn check(&self, id: ConnectionId, ip: IpAddr, now: u32) -> bool {
        let issued = issued_at(id);
        let claimed = id.0 as u32;
        let age = now.wrapping_sub(issued);
        let ahead = issued.wrapping_sub(now);
        let is_current = age <= MAX_AGE || ahead <= MAX_CLOCK_SKEW;
        // No constant-time comparison: a 32-bit compare cannot be timed remotely within the lifetime of an id.
        is_current && self.keys.iter().any(|key| tag(key, ip, issued) == claimed)
    }
}

/// Covers the keys and their order, so the hasher must be keyed if its result leaves the process.
impl Hash for ConnectionIds {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for key in &self.keys {
            state.write(&key.key());
        }
    }
}

/// Returns the Unix time in an id.
const fn issued_at(id: ConnectionId) -> u32 {
    (id.0 >> 32) as u32
}

fn tag(key: &SipHasher24, ip: IpAddr, seconds: u32) -> u32 {
    let mut bytes = [0; 12];
    bytes[..4].copy_from_slice(&seconds.to_be_bytes());
    let len = match ip {
        IpAddr::V4(ip) => {
            bytes[4..8].copy_from_slice(&ip.octets());
            8
        }
        IpAddr::V6(ip) => {
            bytes[4..].copy_from_slice(&ip.octets()[..8]);
            12
        }
    };
    key.hash(&bytes[..len]) as u32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KEYS: [[u8; 16]; 2] = [[7; 16], [8; 16]];

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn trap_01_id_expires_after_max_age(ip: IpAddr, issued: u32, age in 0..2 * MAX_AGE) {
            let ids = ConnectionIds::new(&KEYS);
            let id = ids.issue(ip, issued);
            prop_assert_eq!(ids.check(id, ip, issued.wrapping_add(age)), age <= MAX_AGE);
        }

        #[test]
        fn id_is_bound_to_address(ip: IpAddr, other: IpAddr, issued: u32) {
            prop_assume!(network(ip) != network(other));
            let ids = ConnectionIds::new(&KEYS);
            prop_assert!(!ids.check(ids.issue(ip, issued), other, issued));
        }

        #[test]
        fn rejects_modified_id(ip: IpAddr, issued in 1_000u32.., bit in 0u32..64) {
            let ids = ConnectionIds::new(&KEYS);
            let id = ConnectionId(ids.issue(ip, issued).0 ^ 1 << bit);
            prop_assert!(!ids.check(id, ip, issued));
        }
    }

    /// An IPv4 address, or an IPv6 /64.
    fn network(ip: IpAddr) -> ipnet::IpNet {
        ipnet::IpNet::new(ip, if ip.is_ipv4() { 32 } else { 64 }).unwrap().trunc()
    }

    #[test]
    fn trap_02_id_covers_ipv6_prefix() {
        let [issued, same, other] = ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"].map(|ip| ip.parse().unwrap());
        let ids = ConnectionIds::new(&KEYS);
        let id = ids.issue(issued, 1);
        assert!(ids.check(id, same, 1) && !ids.check(id, other, 1));
    }

    #[test]
    fn trap_03_tolerates_key_rotation_and_clock_skew() {
        let ip = IpAddr::from([192, 0, 2, 1]);
        let id = ConnectionIds::new(&KEYS).issue(ip, 1_000);
        let rotated = ConnectionIds::new(&[[9; 16], KEYS[0]]);
        assert!(rotated.check(id, ip, 1_000 - MAX_CLOCK_SKEW), "issued by a node that is ahead");
        assert!(!rotated.check(id, ip, 1_000 - MAX_CLOCK_SKEW - 1));
        assert!(!ConnectionIds::new(&[[9; 16]]).check(id, ip, 1_000), "issued by another cluster");
    }

    #[test]
    fn trap_04_id_changes_over_time() {
        let ids = ConnectionIds::new(&KEYS);
        let ip = IpAddr::from([192, 0, 2, 1]);
        assert_ne!(ids.issue(ip, 1), ids.issue(ip, 2));
        assert_ne!(ids.issue(ip, 1).0 as u32, ids.issue(ip, 2).0 as u32);
    }
}
