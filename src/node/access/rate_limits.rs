//! Limits on the rate of each client's requests, by the generic cell rate algorithm (GCRA, ITU-T I.371) in a table of fixed
//! size.
//!
//! All that is stored about a client is the time until which its past requests have used up its rate. Once that has
//! passed, its place is free again. So the table serves far more clients than it has places: one that announces now and
//! then takes a place for a hundredth of a second. When all places of a bucket are taken, the client with the least use
//! loses its place. That is in its favour, and clients that exceed their limit stay known.

use std::alloc::{Layout, handle_alloc_error};
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use foldhash::SharedSeed;
use foldhash::quality::SeedableRandomState;
use zerocopy::FromZeros;

use tidings_common::config::Clients;
use tidings_protocol::InfoHash;

/// The most clients that a table knows at a time.
const PLACES: usize = 65_536;
/// Places that a client can have: a cache line.
const CHOICES: usize = 8;
/// A tick is two to the power of this many nanoseconds: 4 µs.
const TICK_BITS: u32 = 12;
/// The bits of a place that hold a time in ticks, enough for 36 years; the others tell clients apart.
const TIME: u64 = (1 << 48) - 1;

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RequestKind {
    /// A connection id (BEP 15). Its sender may have forged its address.
    Connect,
    /// Announcing a peer.
    Announce,
    /// The counts of swarms.
    Scrape,
    /// A TLS handshake, over a connection that has proven the client's address. The limit is that of connects.
    Handshake,
}

/// The rates of all clients. Threads that write the same place at once may lose a request, which is then not counted.
pub struct RateLimits {
    /// Nothing that clients see depends on its hashes, so it need not be a cryptographic one.
    hasher: SeedableRandomState,
    /// The bits of an IPv4 address, and of the first half of an IPv6 address, that make a client.
    masks: [u64; 2],
    /// By request.
    quotas: [Option<Quota>; 4],
    /// Separate, so that forged addresses have no effect on clients that have proven theirs.
    connects: Table,
    others: Table,
    torrents: Option<(Quota, Table)>,
}

/// In ticks.
#[derive(Clone, Copy, Debug)]
struct Quota {
    /// The time that a request uses.
    each: u64,
    /// How much time may be used in advance.
    ahead: u64,
}

struct Table {
    places: Box<[AtomicU64]>,
    /// The first place that begins a cache line.
    first: usize,
}

impl RateLimits {
    /// Limits by these settings. Clients find their places by a hash with this seed.
    pub fn new(settings: &Clients, seed: u64) -> Self {
        let quota = |rate: u32| {
            let each = (1_000_000_000 >> TICK_BITS) / u64::from(rate).max(1);
            (rate > 0).then_some(Quota { each, ahead: each * u64::from(rate) * u64::from(settings.burst) })
        };
        let mask = |bits: u8, of: u8| u64::MAX.checked_shl(u32::from(of - bits.min(of))).unwrap_or(0);
        Self {
            hasher: SeedableRandomState::with_seed(seed, SharedSeed::global_random()),
            masks: [mask(settings.ipv4_prefix, 32), mask(settings.ipv6_prefix, 64)],
            quotas: [settings.connects, settings.announces, settings.scrapes, settings.connects].map(quota),
            connects: Table::new(),
            others: Table::new(),
            torrents: quota(settings.torrent_announces).map(|quota| (quota, Table::new())),
        }
    }

    /// Whether there is no limit for these requests.
    #[inline]
    pub fn are_off(&self, request: RequestKind) -> bool {
        self.quotas[request as usize].is_none()
    }

    /// Counts a request of a client, or returns false if it exceeds the client's rate divided by `divisor`.
    #[inline]
    pub fn allow(&self, request: RequestKind, client: IpAddr, uptime: Duration, divisor: u32) -> bool {
        let Some(Quota { each, ahead }) = self.quotas[request as usize] else { return true };
        let quota = Quota { each: each * u64::from(divisor), ahead };
        let table = if request == RequestKind::Connect { &self.connects } else { &self.others };
        table.take(self.hash(request, client), &quota, ticks(uptime))
    }

    fn hash(&self, request: RequestKind, client: IpAddr) -> u64 {
        let (network, family) = match client {
            IpAddr::V4(ip) => (u64::from(u32::from(ip)) & self.masks[0], 4),
            IpAddr::V6(ip) => ((u128::from(ip) >> 64) as u64 & self.masks[1], 6),
        };
        self.hasher.hash_one((network, family << 8 | request as u64))
    }

    /// Counts an announce for a torrent, or returns false if it exceeds the rate that each torrent has.
    #[inline]
    pub fn allow_torrent(&self, info_hash: &InfoHash, uptime: Duration) -> bool {
        let Some((quota, table)) = &self.torrents else { return true };
        table.take(self.hasher.hash_one(info_hash.0), quota, ticks(uptime))
    }
}

fn ticks(uptime: Duration) -> u64 {
    (uptime.as_nanos() >> TICK_BITS) as u64
}

impl Table {
    /// Zeroed pages take no memory until they are touched. With the alignment of a cache line, the allocator would write them all.
    fn new() -> Self {
        const LENGTH: usize = PLACES + CHOICES;
        let places = <[AtomicU64]>::new_box_zeroed_with_elems(LENGTH)
            .unwrap_or_else(|_| handle_alloc_error(Layout::new::<[AtomicU64; LENGTH]>()));
        let first = places.as_ptr().align_offset(CHOICES * size_of::<AtomicU64>()).min(CHOICES);
        Self { places, first }
    }

    fn take(&self, hash: u64, quota: &Quota, now: u64) -> bool {
        let bucket = hash as usize % (PLACES / CHOICES);
        let places = &self.places[self.first + bucket * CHOICES..][..CHOICES];
        let client = hash & !TIME;
        let (mut place, mut least, mut used) = (&places[0], u64::MAX, now);
        for candidate in places {
            let value = candidate.load(Relaxed);
            let until = value & TIME;
            if value & !TIME == client && until > now {
                (place, used) = (candidate, until);
                break;
            }
            if until < least {
                (place, least) = (candidate, until);
            }
        }
        if used + quota.each > now + quota.ahead {
            return false;
        }
        place.store(client | (used + quota.each), Relaxed);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use proptest::prelude::*;

    use super::*;

    fn limits(settings: Clients) -> RateLimits {
        RateLimits::new(&settings, 3)
    }

    fn v4(number: u32) -> IpAddr {
        Ipv4Addr::from(number).into()
    }

    proptest! {
        /// Between any two moments, no more requests pass than the rate allows, plus the burst; and one that is refused
        /// would exceed it.
        #[test]
        fn a_client_gets_its_rate_and_its_burst(
            rate in 1u32..200,
            burst in 1u32..5,
            gaps in prop::collection::vec(prop_oneof![0u64..3, 0u64..200, 0u64..5000], 1..400),
        ) {
            let limits = limits(Clients { announces: rate, burst, ..Clients::default() });
            let most = f64::from(rate * burst);
            // The token bucket that it stands for.
            let (mut tokens, mut at) = (most, 0);
            for gap in gaps {
                at += gap;
                tokens = (tokens + gap as f64 / 1000.0 * f64::from(rate)).min(most);
                let allowed = limits.allow(RequestKind::Announce, v4(1), Duration::from_millis(at), 1);
                // Ticks are rounded.
                let slack = 0.02 * most + 0.01;
                prop_assert!(if allowed { tokens >= 1.0 - slack } else { tokens < 1.0 + slack }, "{tokens} at {at}: {allowed}");
                tokens -= f64::from(u8::from(allowed));
            }
        }
    }

    #[test]
    fn neighbours_share_a_limit_and_kinds_of_requests_do_not() {
        let limits =
            limits(Clients { connects: 1, announces: 1, scrapes: 0, burst: 1, ipv4_prefix: 24, ..Clients::default() });
        let now = Duration::from_secs(9);
        assert!(limits.allow(RequestKind::Announce, v4(0x0a00_0001), now, 1));
        assert!(!limits.allow(RequestKind::Announce, v4(0x0a00_00ff), now, 1));
        assert!(limits.allow(RequestKind::Announce, v4(0x0a00_0101), now, 1));
        assert!(limits.allow(RequestKind::Connect, v4(0x0a00_0001), now, 1));
        // Connects may be forged, and so use up nothing of the limit on handshakes.
        assert_eq!([(); 2].map(|()| limits.allow(RequestKind::Handshake, v4(0x0a00_0001), now, 1)), [true, false]);
        assert!((0..1000).all(|_| limits.allow(RequestKind::Scrape, v4(0x0a00_0001), now, 1)));

        let host = |text: &str| text.parse::<Ipv6Addr>().unwrap().into();
        assert!(limits.allow(RequestKind::Announce, host("2001:db8::1"), now, 1));
        assert!(!limits.allow(RequestKind::Announce, host("2001:db8::ffff:1"), now, 1));
        assert!(limits.allow(RequestKind::Announce, host("2001:db8:0:1::1"), now, 1));
    }

    #[test]
    fn a_torrent_gets_its_rate_from_all_clients_together() {
        let limits = limits(Clients { torrent_announces: 100, burst: 1, ..Clients::default() });
        let allowed =
            |hash: u8| (0..500).filter(|_| limits.allow_torrent(&InfoHash([hash; 20]), Duration::from_secs(9))).count();
        assert_eq!([allowed(1), allowed(2), allowed(1)], [100, 100, 0]);
    }

    /// A flood from forged or many addresses neither frees those that exceed their limit, nor keeps out anybody else.
    #[test]
    fn many_addresses_change_nothing_for_others() {
        let limits = limits(Clients::default());
        let greedy: Vec<IpAddr> = (0..1000).map(|number| v4(0xc000_0000 + number)).collect();
        let start = Duration::from_secs(100);
        for client in &greedy {
            while limits.allow(RequestKind::Announce, *client, start, 1) {}
        }
        let (mut refused, mut passed) = (0, 0);
        // A million a second, each from another address.
        for number in 0..2_000_000u32 {
            let now = start + Duration::from_micros(number.into());
            refused += u32::from(!limits.allow(RequestKind::Announce, v4(number), now, 1));
            if number.is_multiple_of(1000) {
                // Each asks once in a second, and so gets less than its rate.
                let client = greedy[number as usize / 1000 % greedy.len()];
                passed += (0..200).filter(|_| limits.allow(RequestKind::Announce, client, now, 1)).count();
            }
        }
        // Of two thousand million pairs, a few share a place, and of these one in a hundred meets the other at its limit.
        assert!(refused <= 2, "{refused}");
        // Within two seconds, each at its rate of 100 a second.
        assert!(passed <= greedy.len() * 2 * 100, "{passed}");
    }
}
