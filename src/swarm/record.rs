//! Peer records and their representation in each address family.
//!
//! In private mode, the key of a record includes its user, because users share addresses, and anyone can name any port.
//! With the user in the key, an announce cannot touch the record of another user, on any node and in any order.
//!
//! Otherwise the key is only the address and port. Peer IDs vary by connection, port and torrent, and omitting them
//! saves 20 bytes per peer.

use std::fmt::Debug;
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tidings_protocol::private::UserClient;
use tidings_protocol::{Family, PeerAddr};

use super::stamp::{HlcTime, Role, Stamp};

/// The run-time equivalent of an [`AddressFamily`]: the form of a store's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layout {
    /// An IPv4 address and a port.
    V4,
    /// An IPv6 address and a port.
    V6,
    /// Like `V4`, followed by a [`UserClient`].
    UserV4,
    /// Like `V6`, followed by a [`UserClient`].
    UserV6,
}

impl Layout {
    /// All variants, in declaration order.
    pub const ALL: [Self; 4] = [Self::V4, Self::V6, Self::UserV4, Self::UserV6];

    /// Returns the layout for a peer, which belongs to a user in private mode.
    pub const fn new(family: Family, has_user: bool) -> Self {
        match (family, has_user) {
            (Family::V4, false) => Self::V4,
            (Family::V6, false) => Self::V6,
            (Family::V4, true) => Self::UserV4,
            (Family::V6, true) => Self::UserV6,
        }
    }

    /// Returns the layout that has the same clients in the other address family.
    pub const fn other_family(self) -> Self {
        match self {
            Self::V4 => Self::V6,
            Self::V6 => Self::V4,
            Self::UserV4 => Self::UserV6,
            Self::UserV6 => Self::UserV4,
        }
    }

    /// Returns the size of a key in bytes, which differs for each layout.
    pub const fn key_len(self) -> usize {
        match self {
            Self::V4 => 6,
            Self::V6 => 18,
            Self::UserV4 => 14,
            Self::UserV6 => 26,
        }
    }

    /// Whether keys include a [`UserClient`].
    pub const fn has_user(self) -> bool {
        matches!(self, Self::UserV4 | Self::UserV6)
    }
}

/// A compile-time address family. Each store holds one family, which keeps its records minimal.
pub trait AddressFamily: Copy + Debug + Default + Send + Sync + 'static {
    /// Identifies a peer in its swarm. It starts with the peer's compact form (BEP 23, BEP 7).
    type Key: Copy + Default + Eq + Hash + Debug + Send + Sync + AsRef<[u8]> + 'static;
    /// The family of the addresses.
    const FAMILY: Family;
    /// The run-time equivalent of this type.
    const LAYOUT: Layout;

    /// Encodes a peer and, in private mode, its client. Returns `None` if they need another layout.
    fn key_of(peer: PeerAddr, client: Option<UserClient>) -> Option<Self::Key>;
    /// Encodes a peer that belongs to no user. Returns `None` if it needs another layout.
    fn key(peer: PeerAddr) -> Option<Self::Key> {
        Self::key_of(peer, None)
    }
    /// Returns the compact form of a key's address and port.
    #[inline]
    fn compact(key: &Self::Key) -> &[u8] {
        &key.as_ref()[..Self::FAMILY.stride()]
    }
    /// Returns the bytes of a key's address.
    #[inline]
    fn address(key: &Self::Key) -> &[u8] {
        &key.as_ref()[..Self::FAMILY.stride() - size_of::<u16>()]
    }
    /// Returns the client in a key, if the layout has one.
    fn client(_key: &Self::Key) -> Option<UserClient> {
        None
    }
    /// Decodes a key into an address and port.
    fn peer(key: Self::Key) -> PeerAddr;
    /// Converts bytes into a key. Returns `None` if the length is wrong.
    fn key_from(bytes: &[u8]) -> Option<Self::Key>;
    /// Whether the peer has a loopback address.
    fn is_loopback(key: &Self::Key) -> bool;
}

/// IPv4, with 6-byte keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct V4;

/// IPv6, with 18-byte keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct V6;

impl AddressFamily for V4 {
    type Key = [u8; 6];
    const FAMILY: Family = Family::V4;
    const LAYOUT: Layout = Layout::V4;

    fn key_of(peer: PeerAddr, client: Option<UserClient>) -> Option<Self::Key> {
        let (IpAddr::V4(ip), None) = (peer.ip(), client) else { return None };
        let [a, b, c, d] = ip.octets();
        let [high, low] = peer.port().to_be_bytes();
        Some([a, b, c, d, high, low])
    }

    #[inline]
    fn peer([a, b, c, d, high, low]: Self::Key) -> PeerAddr {
        PeerAddr::new(Ipv4Addr::new(a, b, c, d).into(), u16::from_be_bytes([high, low]))
    }

    #[inline]
    fn key_from(bytes: &[u8]) -> Option<Self::Key> {
        bytes.try_into().ok()
    }

    fn is_loopback(&[a, ..]: &Self::Key) -> bool {
        a == 127
    }
}

impl AddressFamily for V6 {
    type Key = [u8; 18];
    const FAMILY: Family = Family::V6;
    const LAYOUT: Layout = Layout::V6;

    fn key_of(peer: PeerAddr, client: Option<UserClient>) -> Option<Self::Key> {
        let (IpAddr::V6(ip), None) = (peer.ip(), client) else { return None };
        let mut key = [0; 18];
        key[..16].copy_from_slice(&ip.octets());
        key[16..].copy_from_slice(&peer.port().to_be_bytes());
        Some(key)
    }

    #[inline]
    fn peer(key: Self::Key) -> PeerAddr {
        let mut ip = [0; 16];
        ip.copy_from_slice(&key[..16]);
        PeerAddr::new(Ipv6Addr::from(ip).into(), u16::from_be_bytes([key[16], key[17]]))
    }

    #[inline]
    fn key_from(bytes: &[u8]) -> Option<Self::Key> {
        bytes.try_into().ok()
    }

    fn is_loopback(key: &Self::Key) -> bool {
        key.starts_with(&Ipv6Addr::LOCALHOST.octets())
    }
}

/// A two-byte timestamp: seconds on the store's clock, modulo 2^16. Ages up to [`Second::MAX_AGE`] are exact, and the
/// sweep removes records long before their age wraps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Second(u16);

impl Second {
    /// Maximum representable age in seconds (about nine hours), and so the upper bound on the peer TTL.
    pub const MAX_AGE: u16 = 1 << 15;

    /// Converts seconds since the clock's start, wrapping.
    pub fn new(seconds: u64) -> Self {
        Self(seconds as u16)
    }

    /// Tolerance for future timestamps. Threads read the clock at different times, so a record from one thread can be
    /// slightly ahead of another thread's `now`.
    const MAX_AHEAD: u16 = 60;

    /// Seconds from `self` to `now`; 0 when `self` is up to a minute after it.
    pub fn age(self, now: Self) -> u16 {
        let age = now.0.wrapping_sub(self.0);
        if age > u16::MAX - Self::MAX_AHEAD { 0 } else { age }
    }

    /// Whether a period boundary lies between `self` and `now`. Boundaries are `period` (nonzero) seconds apart,
    /// starting `offset` seconds before the clock's start. The period in which the clock wraps (every 18 hours, at a
    /// different moment for each offset) may be shorter, but never longer.
    pub fn crossed(self, now: Self, offset: u16, period: u16) -> bool {
        self.age(now) > now.0.wrapping_add(offset) % period
    }

    /// Returns the timestamp `age` seconds earlier.
    pub fn minus(self, age: u16) -> Self {
        Self(self.0.wrapping_sub(age))
    }
}

/// The stored state of one peer: 16 bytes for IPv4, 32 for IPv6, and 8 more if it belongs to a user.
#[derive(Clone, Copy, Debug)]
pub struct Record<F: AddressFamily> {
    /// Version and role. The greater stamp wins a merge.
    pub stamp: Stamp,
    /// Time of the last announce known to this node. A tombstone is younger than every record it supersedes, so with
    /// the same TTL it outlives them all.
    pub seen: Second,
    /// The peer's address in compact form, and its client in private mode.
    pub key: F::Key,
}

impl<F: AddressFamily> Record<F> {
    pub fn role(&self) -> Role {
        self.stamp.role()
    }

    /// Whether an unchanged renewal at `now` (`time` on the hybrid logical clock) must be replicated.
    ///
    /// One renewal per quarter TTL is replicated. The others update only [`Record::seen`] and keep the stamp, so stamps
    /// stay equal on all copies. Two stateless rules decide:
    ///
    /// - The renewal is the first after a quarter boundary on the local clock. Boundaries are staggered per peer to
    ///   avoid bursts. This rule works even if the wall clock is set back and stamps stall. A wrap of [`Second`] causes
    ///   one extra replication.
    /// - The stamp, which is the time of the last replication, is a quarter old. This covers peers that announce to
    ///   several nodes with different boundaries, and records pulled by a restarted node.
    ///
    /// A remote copy can therefore overstate a peer's age by a quarter TTL, and merging equal stamps propagates that
    /// age. A punctual peer still stays alive in every copy as long as the announce interval plus a quarter TTL is less
    /// than the TTL, because the next replicated renewal then arrives before the copy expires.
    pub(crate) fn renewal_due(&self, now: Second, time: HlcTime, ttl: u16) -> bool {
        let quarter = (ttl / 4).max(1);
        self.stamp.time().millis() + u64::from(quarter) * 1_000 <= time.millis()
            || self.seen.crossed(now, offset(self.key.as_ref()), quarter)
    }

    /// Whether the record is more than `ttl` seconds old.
    pub fn expired(&self, now: Second, ttl: u16) -> bool {
        self.seen.age(now) > ttl
    }

    /// Merges two records of one peer. The greater stamp wins. With equal stamps the greater age wins, so replication
    /// never extends a peer's life.
    ///
    /// The flag for a counted completion takes no part in that, and survives from either record. A holder that has
    /// missed the completion would otherwise clear it, and the next record with the flag would count again.
    pub fn merge(self, other: Self, now: Second) -> Self {
        let rank = |record: &Self| (record.stamp.with_counted(false), record.seen.age(now));
        let winner = if rank(&self) >= rank(&other) { self } else { other };
        Self { stamp: winner.stamp.with_counted(self.stamp.counted() || other.stamp.counted()), ..winner }
    }
}

/// Derives a peer's boundary offset from the last six bytes of its key.
fn offset(key: &[u8]) -> u16 {
    key.iter().rev().take(6).fold(0u16, |sum, byte| sum.wrapping_mul(251).wrapping_add(u16::from(*byte)))
}

macro_rules! user_family {
    ($(#[$doc:meta])* $name:ident: $public:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $name;

        impl $name {
            fn public_key(key: &<Self as AddressFamily>::Key) -> <$public as AddressFamily>::Key {
                std::array::from_fn(|at| key[at])
            }
        }

        impl AddressFamily for $name {
            type Key = [u8; Layout::$name.key_len()];
            const FAMILY: Family = Family::$public;
            const LAYOUT: Layout = Layout::$name;

            fn key_of(peer: PeerAddr, client: Option<UserClient>) -> Option<Self::Key> {
                let mut key = Self::Key::default();
                let (address, rest) = key.split_at_mut(Self::FAMILY.stride());
                address.copy_from_slice(&$public::key(peer)?);
                rest.copy_from_slice(&client?.to_bytes());
                Some(key)
            }

            #[inline]
            fn client(key: &Self::Key) -> Option<UserClient> {
                key.last_chunk().copied().map(UserClient::from_bytes)
            }

            fn peer(key: Self::Key) -> PeerAddr {
                $public::peer(Self::public_key(&key))
            }

            fn key_from(bytes: &[u8]) -> Option<Self::Key> {
                bytes.try_into().ok()
            }

            fn is_loopback(key: &Self::Key) -> bool {
                $public::is_loopback(&Self::public_key(key))
            }
        }
    };
}

user_family! {
    /// The IPv4 peers of users, with 14-byte keys.
    UserV4: V4
}

user_family! {
    /// The IPv6 peers of users, with 26-byte keys.
    UserV6: V6
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_sizes_are_fixed() {
        assert_eq!(size_of::<Record<V4>>(), 16);
        assert_eq!(size_of::<Record<V6>>(), 32);
    }

    #[test]
    fn keys_are_the_compact_form() {
        let peer = PeerAddr::new("::ffff:1.2.3.4".parse().unwrap(), 0x1a2b);
        assert_eq!(V4::key(peer), Some([1, 2, 3, 4, 0x1a, 0x2b]));
        assert_eq!(V6::key(peer), None);
        assert_eq!(V4::peer([1, 2, 3, 4, 0x1a, 0x2b]), peer);
        let peer = PeerAddr::new("2001:db8::7".parse().unwrap(), 80);
        assert_eq!(V6::peer(V6::key(peer).unwrap()), peer);
    }

    #[test]
    fn recognises_loopback() {
        let v4 = |ip: &str| V4::key(PeerAddr::new(ip.parse().unwrap(), 80)).unwrap();
        let v6 = |ip: &str| V6::key(PeerAddr::new(ip.parse().unwrap(), 80)).unwrap();
        assert_eq!(["127.0.0.1", "127.9.9.9", "128.0.0.1"].map(|ip| V4::is_loopback(&v4(ip))), [true, true, false]);
        assert_eq!(["::1", "::2", "2001:db8::1"].map(|ip| V6::is_loopback(&v6(ip))), [true, false, false]);
    }

    #[test]
    fn age_survives_clock_wrap() {
        let seen = Second::new(65_530);
        assert_eq!(seen.age(Second::new(65_536 + 20)), 26);
        assert_eq!(Second::new(3).minus(10).age(Second::new(3)), 10);
    }

    #[test]
    fn slightly_future_timestamp_has_zero_age() {
        assert_eq!(Second::new(101).age(Second::new(100)), 0);
        assert_eq!(Second::new(65_540).age(Second::new(65_530)), 0);
    }
}
