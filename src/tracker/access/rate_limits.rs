//! Per-client and per-torrent rate limits: the generic cell rate algorithm (GCRA, ITU-T I.371) in fixed-size tables.
//!
//! A slot stores only a key fingerprint and its theoretical arrival time, and is free again once that time has passed.
//! An occasional announce therefore occupies a slot for about 10 ms, and a table serves far more clients than it has
//! slots. A full bucket evicts the client with the least usage. Eviction only favours that client, and clients over
//! their limit stay tracked.

use std::alloc::{Layout, handle_alloc_error};
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use foldhash::SharedSeed;
use foldhash::quality::SeedableRandomState;
use tidings_config::RateLimit;
use tidings_protocol::{Event, InfoHash};
use zerocopy::FromZeros;

/// Maximum number of keys that a table tracks at a time.
const SLOTS: usize = 65_536;
/// A bucket fills one cache line.
const SLOTS_PER_BUCKET: usize = 8;
/// A tick is 2^12 ns, about 4 µs.
const TICK_BITS: u32 = 12;
/// The low bits of a slot hold a time in ticks, enough for 36 years. The high bits hold the fingerprint.
const TIME_MASK: u64 = (1 << 48) - 1;

/// Maximum burst of scrapes and of the announces of one torrent. Longer ones are only for starting many torrents.
const MAX_SHORT_BURST: Duration = Duration::from_secs(10);
/// Maximum burst of TLS handshakes, which take CPU time from all other clients.
const MAX_HANDSHAKE_BURST: Duration = Duration::from_secs(120);

/// Request types, each with its own rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RequestKind {
    /// A UDP connect (BEP 15), whose source address may be spoofed.
    Connect,
    Announce,
    Scrape,
    /// A TLS handshake. Uses the connect rate but is counted separately, because TCP has verified the address.
    Handshake,
    /// A `stopped` announce. Uses the announce rate but is counted separately: clients do not repeat it, so a peer whose
    /// stop is rejected stays until it expires.
    Stop,
}

impl RequestKind {
    pub(crate) fn announce(event: Event) -> Self {
        if event == Event::Stopped { Self::Stop } else { Self::Announce }
    }
}

/// Lock-free rate limiter. Concurrent updates of one slot may leave a request uncounted.
pub(crate) struct RateLimits {
    /// Hashes are never exposed to clients, so the hasher need not be cryptographic.
    hasher: SeedableRandomState,
    /// Prefix masks for an IPv4 address and for the upper half of an IPv6 address.
    masks: [u64; 2],
    /// Indexed by `RequestKind`; `None` if unlimited.
    quotas: [Option<Quota>; 5],
    /// A separate table, so that spoofed addresses cannot affect verified clients.
    connects: Table,
    others: Table,
    torrents: Option<(Quota, Table)>,
}

/// GCRA parameters, in ticks.
#[derive(Clone, Copy, Debug)]
struct Quota {
    /// Emission interval: the time that one request consumes.
    cost: u64,
    /// Maximum time that may be consumed in advance.
    tolerance: u64,
}

struct Table {
    slots: Box<[AtomicU64]>,
    /// Index of the first slot that is aligned to a cache line.
    first: usize,
}

impl RateLimits {
    /// `seed` keys the hash that maps clients to buckets.
    pub(crate) fn new(settings: &RateLimit, seed: u64) -> Self {
        let quota = |rate: u32, burst: Duration| {
            let cost = (1_000_000_000 >> TICK_BITS) / u64::from(rate).max(1);
            (rate > 0).then_some(Quota { cost, tolerance: cost * u64::from(rate) * burst.as_secs() })
        };
        let mask = |bits: u8, of: u8| u64::MAX.checked_shl(u32::from(of - bits.min(of))).unwrap_or(0);
        Self {
            hasher: SeedableRandomState::with_seed(seed, SharedSeed::global_random()),
            masks: [mask(settings.ipv4_prefix_length, 32), mask(settings.ipv6_prefix_length, 64)],
            quotas: [
                quota(settings.connects_per_second, settings.burst),
                quota(settings.announces_per_second, settings.burst),
                quota(settings.scrapes_per_second, settings.burst.min(MAX_SHORT_BURST)),
                quota(settings.connects_per_second, settings.burst.min(MAX_HANDSHAKE_BURST)),
                quota(settings.announces_per_second, settings.burst),
            ],
            connects: Table::new(),
            others: Table::new(),
            torrents: quota(settings.torrent_announces_per_second, settings.burst.min(MAX_SHORT_BURST))
                .map(|quota| (quota, Table::new())),
        }
    }

    #[inline]
    pub(crate) fn is_unlimited(&self, request: RequestKind) -> bool {
        self.quotas[request as usize].is_none()
    }

    /// Charges a request to its client. Returns `false` if it exceeds the configured rate divided by `divisor`.
    #[inline]
    pub(crate) fn allow(&self, request: RequestKind, client: IpAddr, uptime: Duration, divisor: u32) -> bool {
        self.charge(request, uptime, divisor, || self.hash(request, client))
    }

    /// Like [`Self::allow`], for a user at any address.
    pub(crate) fn allow_user(&self, request: RequestKind, user: u32, uptime: Duration, divisor: u32) -> bool {
        self.charge(request, uptime, divisor, || self.hasher.hash_one((u64::from(user), request as u64)))
    }

    #[inline]
    fn charge(&self, request: RequestKind, uptime: Duration, divisor: u32, hash: impl FnOnce() -> u64) -> bool {
        let Some(Quota { cost, tolerance }) = self.quotas[request as usize] else { return true };
        let cost = cost * u64::from(divisor);
        // The burst must hold at least one request.
        let quota = Quota { cost, tolerance: tolerance.max(cost) };
        let table = if request == RequestKind::Connect { &self.connects } else { &self.others };
        table.try_acquire(hash(), &quota, ticks(uptime))
    }

    fn hash(&self, request: RequestKind, client: IpAddr) -> u64 {
        let (network, family) = match client {
            IpAddr::V4(ip) => (u64::from(u32::from(ip)) & self.masks[0], 4),
            IpAddr::V6(ip) => ((u128::from(ip) >> 64) as u64 & self.masks[1], 6),
        };
        self.hasher.hash_one((network, family << 8 | request as u64))
    }

    /// Charges an announce to its torrent. Returns `false` if it exceeds the per-torrent rate. Stops are counted
    /// separately, as for clients.
    #[inline]
    pub(crate) fn allow_torrent(&self, info_hash: &InfoHash, is_stop: bool, uptime: Duration) -> bool {
        let Some((quota, table)) = &self.torrents else { return true };
        table.try_acquire(self.hasher.hash_one((info_hash.0, is_stop)), quota, ticks(uptime))
    }
}

fn ticks(uptime: Duration) -> u64 {
    (uptime.as_nanos() >> TICK_BITS) as u64
}

impl Table {
    /// Aligns by hand: an over-aligned allocation would be zeroed eagerly, while untouched pages use no memory.
    fn new() -> Self {
        const LENGTH: usize = SLOTS + SLOTS_PER_BUCKET;
        let slots = <[AtomicU64]>::new_box_zeroed_with_elems(LENGTH)
            .unwrap_or_else(|_| handle_alloc_error(Layout::new::<[AtomicU64; LENGTH]>()));
        let first = slots.as_ptr().align_offset(SLOTS_PER_BUCKET * size_of::<AtomicU64>()).min(SLOTS_PER_BUCKET);
        Self { slots, first }
    }

    fn try_acquire(&self, hash: u64, quota: &Quota, now: u64) -> bool {
        let (slot, used) = self.find(hash, now);
        if used + quota.cost > now + quota.tolerance {
            return false;
        }
        slot.store((hash & !TIME_MASK) | (used + quota.cost), Relaxed);
        true
    }

    /// Returns the slot of a key, or the one to evict for it, and the time up to which its quota is used.
    #[inline]
    fn find(&self, hash: u64, now: u64) -> (&AtomicU64, u64) {
        let bucket = hash as usize % (SLOTS / SLOTS_PER_BUCKET);
        let slots = &self.slots[self.first + bucket * SLOTS_PER_BUCKET..][..SLOTS_PER_BUCKET];
        let client = hash & !TIME_MASK;
        let (mut slot, mut earliest, mut used) = (&slots[0], u64::MAX, now);
        for candidate in slots {
            let value = candidate.load(Relaxed);
            let until = value & TIME_MASK;
            if value & !TIME_MASK == client && until > now {
                (slot, used) = (candidate, until);
                break;
            }
            if until < earliest {
                (slot, earliest) = (candidate, until);
            }
        }
        (slot, used)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use proptest::prelude::*;

    use super::*;
    use crate::access::emergency::RATE_LIMIT_DIVISOR;

    fn limits(settings: RateLimit) -> RateLimits {
        RateLimits::new(&settings, 3)
    }

    fn v4(number: u32) -> IpAddr {
        Ipv4Addr::from(number).into()
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        /// Requests are allowed exactly when an equivalent token bucket has a token.
        #[test]
        fn matches_token_bucket_model(
            rate in 1u32..200,
            burst in 1u32..5,
            gaps in prop::collection::vec(prop_oneof![0u64..3, 0u64..200, 0u64..5000], 1..400),
        ) {
            let limits = limits(RateLimit { announces_per_second: rate, burst: Duration::from_secs(burst.into()), ..RateLimit::default() });
            let capacity = f64::from(rate * burst);
            let (mut tokens, mut at) = (capacity, 0);
            for gap in gaps {
                at += gap;
                tokens = (tokens + gap as f64 / 1000.0 * f64::from(rate)).min(capacity);
                let allowed = limits.allow(RequestKind::Announce, v4(1), Duration::from_millis(at), 1);
                // Ticks are rounded.
                let slack = 0.02 * capacity + 0.01;
                let matches = if allowed { tokens >= 1.0 - slack } else { tokens < 1.0 + slack };
                prop_assert!(matches, "{tokens} tokens at {at} ms, allowed: {allowed}");
                tokens -= f64::from(u8::from(allowed));
            }
        }
    }

    #[test]
    fn limits_by_prefix_and_request_kind() {
        let limits = limits(RateLimit {
            connects_per_second: 1,
            announces_per_second: 1,
            scrapes_per_second: 0,
            burst: Duration::from_secs(1),
            ipv4_prefix_length: 24,
            ..RateLimit::default()
        });
        let now = Duration::from_secs(9);
        assert!(limits.allow(RequestKind::Announce, v4(0x0a00_0001), now, 1));
        assert!(!limits.allow(RequestKind::Announce, v4(0x0a00_00ff), now, 1));
        assert!(limits.allow(RequestKind::Announce, v4(0x0a00_0101), now, 1));
        assert!(limits.allow(RequestKind::Connect, v4(0x0a00_0001), now, 1));
        // Connects may be spoofed, so they must not consume the handshake quota.
        assert_eq!([(); 2].map(|()| limits.allow(RequestKind::Handshake, v4(0x0a00_0001), now, 1)), [true, false]);
        assert!((0..1000).all(|_| limits.allow(RequestKind::Scrape, v4(0x0a00_0001), now, 1)));

        let host = |text: &str| text.parse::<Ipv6Addr>().unwrap().into();
        assert!(limits.allow(RequestKind::Announce, host("2001:db8::1"), now, 1));
        assert!(!limits.allow(RequestKind::Announce, host("2001:db8::ffff:1"), now, 1));
        assert!(limits.allow(RequestKind::Announce, host("2001:db8:0:1::1"), now, 1));
    }

    /// The emergency divisor is applied in the second case.
    #[test]
    fn seedbox_starts_and_stops_but_cannot_flood() {
        for divisor in [1, RATE_LIMIT_DIVISOR] {
            let limits = limits(RateLimit::default());
            let allowed = |kind, second, count| {
                (0..count).filter(|_| limits.allow(kind, v4(1), Duration::from_secs(second), divisor)).count()
            };
            let bursts = [RequestKind::Handshake, RequestKind::Scrape].map(|kind| allowed(kind, 1, 100_000));
            assert_eq!(bursts, [12_000, 1_000].map(|burst| burst / divisor as usize));
            for kind in [RequestKind::Connect, RequestKind::Announce, RequestKind::Stop] {
                assert_eq!(allowed(kind, 1, 5_000), 5_000, "{kind:?}");
                assert!(allowed(kind, 1, 100_000) <= 25_000, "{kind:?}");
                assert!(allowed(kind, 11, 100_000) <= 1_001 / divisor as usize + 1, "{kind:?}");
            }
        }
    }

    #[test]
    fn limits_each_torrent_separately() {
        let limits = limits(RateLimit {
            torrent_announces_per_second: 100,
            burst: Duration::from_secs(1),
            ..RateLimit::default()
        });
        let allowed = |hash: u8| {
            (0..500).filter(|_| limits.allow_torrent(&InfoHash([hash; 20]), false, Duration::from_secs(9))).count()
        };
        assert_eq!([allowed(1), allowed(2), allowed(1)], [100, 100, 0]);
        let stops = (0..500).filter(|_| limits.allow_torrent(&InfoHash([1; 20]), true, Duration::from_secs(9)));
        assert_eq!(stops.count(), 100);
    }

    /// A flood from many addresses must neither reset exhausted quotas nor cause false rejections.
    #[test]
    fn address_flood_does_not_affect_others() {
        let limits = limits(RateLimit::default());
        let greedy: Vec<IpAddr> = (0..1000).map(|number| v4(0xc000_0000 + number)).collect();
        let start = Duration::from_secs(100);
        for client in &greedy {
            while limits.allow(RequestKind::Announce, *client, start, 1) {}
        }
        let (mut rejected, mut passed) = (0, 0);
        // One million requests per second, each from a new address.
        for number in 0..2_000_000u32 {
            let now = start + Duration::from_micros(number.into());
            rejected += u32::from(!limits.allow(RequestKind::Announce, v4(number), now, 1));
            if number.is_multiple_of(1000) {
                // Each greedy client sends one burst per second.
                let client = greedy[number as usize / 1000 % greedy.len()];
                passed += (0..200).filter(|_| limits.allow(RequestKind::Announce, client, now, 1)).count();
            }
        }
        // A few of the two billion pairs collide, and about 1 % of collisions hit an exhausted quota.
        assert!(rejected <= 2, "{rejected}");
        // Two seconds at 100 requests per second and client.
        assert!(passed <= greedy.len() * 2 * 100, "{passed}");
    }

    #[test]
    fn divisor_above_the_burst_admits_requests() {
        let settings = RateLimit { announces_per_second: 1, burst: Duration::from_secs(1), ..RateLimit::default() };
        for divisor in [1, 2, 4, 10, 1000] {
            let (limits, client) = (RateLimits::new(&settings, 7), IpAddr::from([203, 0, 113, 1]));
            let allow =
                |second: &u64| limits.allow(RequestKind::Announce, client, Duration::from_secs(*second), divisor);
            assert_eq!((0..1000).filter(allow).count() as u32, 1000 / divisor, "divisor {divisor}");
        }
    }
}
