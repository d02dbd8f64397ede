//! The request budgets of hosts, prefixes, users and torrents: the generic cell rate algorithm (GCRA, ITU-T I.371) in
//! fixed-size tables.
//!
//! A slot stores only a key fingerprint and its theoretical arrival time, and is free again once that time has passed.
//! An occasional announce therefore occupies a slot for about 5 ms, and a table serves far more clients than it has
//! slots. A full bucket evicts the client with the least usage. Eviction only favours that client, and clients over
//! their limit stay tracked.
//!
//! A random bucket of a large table misses the CPU's caches, and every request needs two. Most keys have only one request
//! at a time, so each table begins with a small *front* for those, which stays cached. A key moves behind it with its
//! second request, because so few buckets would let a stranger with the same fingerprint inherit a large debt too often.

use std::alloc::{Layout, handle_alloc_error};
use std::hash::BuildHasher;
use std::hint::select_unpredictable;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use foldhash::SharedSeed;
use foldhash::quality::SeedableRandomState;
use tidings_common::clock::Uptime;
use tidings_config::LiveRateLimit;
use tidings_protocol::{Event, HOSTS_PER_PREFIX, Host, InfoHash};
use zerocopy::FromZeros;

use super::Refusal;
use super::share::Pressure;

/// Maximum number of keys that a table tracks at a time behind its front.
const SLOTS: usize = 65_536;
/// The buckets of a front, which take 16 KiB. The last slot of each holds no key, but its `Balance::overflow`.
const FRONT_BUCKETS: usize = 256;
/// A bucket fills one cache line.
const SLOTS_PER_BUCKET: usize = 8;
/// A tick is 2^12 ns, about 4 µs.
const TICK_BITS: u32 = 12;
const TICKS_PER_SECOND: u64 = 1_000_000_000 >> TICK_BITS;
/// The low bits of a slot hold a time in ticks, enough for 36 years. The high bits hold the fingerprint.
const TIME_MASK: u64 = (1 << 48) - 1;

/// Maximum burst of the announces of one torrent.
const MAX_TORRENT_BURST: Duration = Duration::from_secs(10);
/// Torrents of a scrape that count as one request.
const TORRENTS_PER_REQUEST: usize = 10;
/// Requests that each one of a restricted user counts as. By default, the last stops of 20,000 torrents still fit.
const RESTRICTED_FACTOR: u32 = 32;
/// Under pressure, a prefix keeps the full bursts of two hosts, so that one cannot shut out its neighbours.
const MAX_PREFIX_HALVINGS: u32 = HOSTS_PER_PREFIX.ilog2() - 1;
/// Under pressure, stops keep a sixteenth of their burst: 45,000 by default.
const MAX_STOP_HALVINGS: u32 = 4;

/// The downloads that count within a day: of one torrent from one host, of all torrents from one host, and from one prefix.
const DOWNLOADS_PER_DAY: [u64; 3] = [1_000, 4_000, 16_000];

/// Whose budget decides about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payer {
    /// The sender's host and its prefix.
    Host,
    /// The same, if the address may be spoofed. These budgets are separate, and apply only under pressure. So nobody can
    /// shut a victim out without overloading the node.
    Unverified,
    /// A user in good standing. The host pays too, but does not decide, because users share addresses.
    User(u32),
    /// A banned user, or the bearer of a credential that has ended. This budget is not the user's own, or a thief could
    /// use that up.
    RestrictedUser(u32),
}

/// What a request takes from a budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    Request,
    /// A `stopped` announce, which has budgets of its own. Clients do not repeat it, so its peer would stay, and its
    /// last bytes would be lost.
    Stop,
    /// A scrape of this many torrents.
    Scrape(usize),
    /// Anything that leads to no swarm, such as a page or a ping. It counts as a request, but not towards the limit of
    /// emergency mode.
    Other,
}

impl Cost {
    #[inline]
    pub fn of_announce(event: Event) -> Self {
        if event == Event::Stopped { Self::Stop } else { Self::Request }
    }
}

/// Tells the budgets in one table apart.
#[derive(Clone, Copy)]
enum Account {
    Host,
    Prefix,
    User,
    RestrictedUser,
}

/// Lock-free rate limiter. Concurrent updates of one slot may leave a request uncounted.
pub(crate) struct RateLimits {
    /// Hashes are never exposed to clients, so the hasher need not be cryptographic.
    hasher: SeedableRandomState,
    /// Also that of a user.
    host: SharedQuota,
    prefix: SharedQuota,
    torrent: SharedQuota,
    verified: Table,
    /// A separate table, so that spoofed addresses cannot displace verified clients.
    unverified: Table,
    torrents: Table,
    downloads: Table,
    pub(super) pressure: Pressure,
}

/// A [`Quota`] that can change. A cost of 0 means no limit.
#[derive(Default)]
struct SharedQuota {
    cost: AtomicU64,
    tolerance: AtomicU64,
}

/// GCRA parameters, in ticks.
#[derive(Clone, Copy, Debug, PartialEq)]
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

/// A budget, as one request finds it.
struct Balance<'a> {
    slot: &'a AtomicU64,
    /// Set if the slot is behind the front. It is the time until which searches from its front bucket must go on there.
    overflow: Option<&'a AtomicU64>,
    fingerprint: u64,
    /// The ticks that would be consumed in advance after the request.
    debt: u64,
    quota: Quota,
}

/// The best slot for a key in one bucket.
#[derive(Clone, Copy)]
enum Found<'a> {
    /// The key's own, whose quota is used up to this time.
    Own(&'a AtomicU64, u64),
    Free(&'a AtomicU64),
    /// That of the key with the least usage.
    Taken(&'a AtomicU64),
}

impl Quota {
    /// Returns `None` for a rate of 0.
    fn new(per_second: u32, burst: Duration) -> Option<Self> {
        let cost = TICKS_PER_SECOND.checked_div(per_second.into())?.max(1);
        Some(Self { cost, tolerance: cost * u64::from(per_second) * burst.as_secs() })
    }

    fn times(self, requests: u32) -> Self {
        Self { cost: self.cost * u64::from(requests), ..self }
    }
}

impl SharedQuota {
    #[inline]
    fn get(&self) -> Option<Quota> {
        Some(Quota { cost: self.cost.load(Relaxed), tolerance: self.tolerance.load(Relaxed) }).filter(|it| it.cost > 0)
    }

    /// Returns whether it has replaced another limit.
    fn set(&self, quota: Option<Quota>) -> bool {
        let before = self.get();
        self.tolerance.store(quota.map_or(0, |it| it.tolerance), Relaxed);
        self.cost.store(quota.map_or(0, |it| it.cost), Relaxed);
        before.is_some() && before != quota
    }
}

impl Balance<'_> {
    /// Whether the request fits into the burst, after that has been halved some times.
    #[inline]
    fn fits(&self, halvings: u32) -> bool {
        // Any burst holds one request.
        self.debt <= (self.quota.tolerance >> halvings).max(self.quota.cost)
    }

    #[inline]
    fn pay(&self, now: u64) {
        self.slot.store(self.fingerprint | (now + self.debt), Relaxed);
        if let Some(overflow) = self.overflow {
            overflow.fetch_max(now + self.debt, Relaxed);
        }
    }

    /// Pays for a request that is served anyway. The debt stays within the burst, so that it ends in time.
    #[inline]
    fn pay_at_most_the_burst(mut self, now: u64) {
        let earlier_debt = self.debt - self.quota.cost;
        self.debt = self.debt.min(self.quota.tolerance).max(earlier_debt);
        self.pay(now);
    }
}

impl RateLimits {
    /// `seed` keys the hash that maps clients to buckets.
    pub(crate) fn new(settings: &LiveRateLimit, seed: u64) -> Self {
        let limits = Self {
            hasher: SeedableRandomState::with_seed(seed, SharedSeed::global_random()),
            host: SharedQuota::default(),
            prefix: SharedQuota::default(),
            torrent: SharedQuota::default(),
            verified: Table::new(),
            unverified: Table::new(),
            torrents: Table::new(),
            downloads: Table::new(),
            pressure: Pressure::default(),
        };
        limits.apply(settings);
        limits
    }

    /// Takes over the limits. A change forgives all debts, which could otherwise outlast the new burst by an hour.
    pub(super) fn apply(&self, settings: &LiveRateLimit) {
        let LiveRateLimit { requests_per_second: rate, burst, torrent_announces_per_second, .. } = *settings;
        self.prefix.set(Quota::new(rate.saturating_mul(HOSTS_PER_PREFIX), burst));
        if self.host.set(Quota::new(rate, burst)) {
            self.verified.clear();
            self.unverified.clear();
        }
        if self.torrent.set(Quota::new(torrent_announces_per_second, burst.min(MAX_TORRENT_BURST))) {
            self.torrents.clear();
        }
    }

    /// Charges a request to its host, its prefix and its user, if any. The rates are divided by `divisor`. A refused
    /// request costs nothing, so one host cannot use up its prefix.
    #[inline]
    pub(crate) fn charge(
        &self,
        host: Host,
        payer: Payer,
        cost: Cost,
        uptime: Uptime,
        divisor: u32,
    ) -> Result<(), Refusal> {
        let (Some(quota), Some(prefix_quota)) = (self.host.get(), self.prefix.get()) else { return Ok(()) };
        let requests = match cost {
            Cost::Scrape(torrents) => 1 + (torrents / TORRENTS_PER_REQUEST) as u32,
            Cost::Request | Cost::Stop | Cost::Other => 1,
        };
        let quota = quota.times(requests * divisor);
        let prefix_quota = prefix_quota.times(requests * divisor);
        let now = ticks(uptime);
        let table = if payer == Payer::Unverified { &self.unverified } else { &self.verified };
        let is_stop = cost == Cost::Stop;
        let balance = |account: Account, id: u64, quota| {
            table.balance(self.hasher.hash_one((id, account as u8, is_stop)), quota, now)
        };
        let mut halvings = self.pressure.halvings(uptime);
        if is_stop {
            halvings = halvings.min(MAX_STOP_HALVINGS);
        }

        let user = match payer {
            Payer::User(id) => Some(balance(Account::User, id.into(), quota)),
            Payer::RestrictedUser(id) => {
                Some(balance(Account::RestrictedUser, id.into(), quota.times(RESTRICTED_FACTOR)))
            }
            Payer::Host | Payer::Unverified => None,
        };
        if let Some(user) = &user {
            if !user.fits(halvings) {
                return Err(Refusal::UserRateLimit);
            }
            user.pay(now);
        }
        let of_host = balance(Account::Host, host.id, quota);
        // Two new keys can find the same free slot, so the prefix must look for its own after the host has paid.
        let of_prefix = || balance(Account::Prefix, host.prefix, prefix_quota);
        if user.is_some() || (payer == Payer::Unverified && halvings == 0) {
            of_host.pay_at_most_the_burst(now);
            of_prefix().pay_at_most_the_burst(now);
            return Ok(());
        }
        if !of_host.fits(halvings) {
            return Err(Refusal::ClientRateLimit);
        }
        if !of_prefix().fits(halvings.min(MAX_PREFIX_HALVINGS)) {
            return Err(Refusal::PrefixRateLimit);
        }
        of_host.pay(now);
        of_prefix().pay(now);
        Ok(())
    }

    /// Charges an announce to its torrent. Returns `false` if it exceeds the per-torrent rate. Stops are counted
    /// separately, because clients do not repeat them.
    #[inline]
    pub(crate) fn allow_torrent(&self, info_hash: &InfoHash, is_stop: bool, uptime: Uptime) -> bool {
        let Some(quota) = self.torrent.get() else { return true };
        let now = ticks(uptime);
        let balance = self.torrents.balance(self.hasher.hash_one((info_hash.0, is_stop)), quota, now);
        let fits = balance.fits(0);
        if fits {
            balance.pay(now);
        }
        fits
    }

    /// Charges a download to its host and prefix. Returns `false` if it exceeds their share.
    pub(crate) fn allow_download(&self, host: Host, info_hash: InfoHash, uptime: Uptime) -> bool {
        const DAY: u64 = 86_400 * TICKS_PER_SECOND;
        let now = ticks(uptime);
        let keys = [(host.id, Some(info_hash.0)), (host.id, None), (host.prefix, None)];
        let balance = |at: usize| {
            let quota = Quota { cost: DAY / DOWNLOADS_PER_DAY[at], tolerance: DAY };
            self.downloads.balance(self.hasher.hash_one((at, keys[at])), quota, now)
        };
        let fits = (0..keys.len()).all(|at| balance(at).fits(0));
        for at in (0..keys.len()).filter(|_| fits) {
            balance(at).pay(now);
        }
        fits
    }
}

fn ticks(uptime: Uptime) -> u64 {
    (uptime.since_start().as_nanos() >> TICK_BITS) as u64
}

impl Table {
    /// Aligns by hand: an over-aligned allocation would be zeroed eagerly, while untouched pages use no memory.
    fn new() -> Self {
        const LENGTH: usize = SLOTS + (FRONT_BUCKETS + 1) * SLOTS_PER_BUCKET;
        let slots = <[AtomicU64]>::new_box_zeroed_with_elems(LENGTH)
            .unwrap_or_else(|_| handle_alloc_error(Layout::new::<[AtomicU64; LENGTH]>()));
        let first = slots.as_ptr().align_offset(SLOTS_PER_BUCKET * size_of::<AtomicU64>()).min(SLOTS_PER_BUCKET);
        Self { slots, first }
    }

    fn clear(&self) {
        for slot in &self.slots {
            slot.store(0, Relaxed);
        }
    }

    #[inline]
    fn balance(&self, hash: u64, quota: Quota, now: u64) -> Balance<'_> {
        let fingerprint = hash & !TIME_MASK;
        let (buckets, _) = self.slots[self.first..].as_chunks::<SLOTS_PER_BUCKET>();
        let [front @ .., overflow] = &buckets[hash as usize % FRONT_BUCKETS];
        let behind = &buckets[FRONT_BUCKETS + hash as usize % (SLOTS / SLOTS_PER_BUCKET)];
        let (slot, used, overflow) = match search(front, fingerprint, now) {
            Found::Free(slot) if overflow.load(Relaxed) <= now => (slot, now, None),
            in_front => match (in_front, search(behind, fingerprint, now)) {
                (_, Found::Own(slot, used)) | (Found::Own(_, used), Found::Free(slot) | Found::Taken(slot)) => {
                    (slot, used, Some(overflow))
                }
                (Found::Free(slot), _) => (slot, now, None),
                (Found::Taken(_), Found::Free(slot) | Found::Taken(slot)) => (slot, now, Some(overflow)),
            },
        };
        Balance { slot, overflow, fingerprint, debt: used - now + quota.cost, quota }
    }
}

#[inline]
fn search(bucket: &[AtomicU64], fingerprint: u64, now: u64) -> Found<'_> {
    let mut least_used = &bucket[0];
    let mut earliest = u64::MAX;
    for slot in bucket {
        let value = slot.load(Relaxed);
        let until = value & TIME_MASK;
        if value & !TIME_MASK == fingerprint && until > now {
            return Found::Own(slot, until);
        }
        least_used = select_unpredictable(until < earliest, slot, least_used);
        earliest = earliest.min(until);
    }
    if earliest <= now { Found::Free(least_used) } else { Found::Taken(least_used) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::access::emergency::RATE_LIMIT_DIVISOR;

    const NOW: Uptime = Uptime::from_secs(9);

    fn limits(settings: LiveRateLimit) -> RateLimits {
        RateLimits::new(&settings, 3)
    }

    /// Returns limits with a burst of 100 requests.
    fn small() -> RateLimits {
        limits(LiveRateLimit { requests_per_second: 100, burst: Duration::from_secs(1), ..LiveRateLimit::default() })
    }

    fn host(prefix: u64, number: u64) -> Host {
        Host { prefix, id: prefix << 32 | number }
    }

    impl RateLimits {
        fn allow(&self, host: Host, uptime: Uptime) -> bool {
            self.charge(host, Payer::Host, Cost::Request, uptime, 1).is_ok()
        }

        /// Returns how many of 10,000 requests at [`NOW`] are allowed.
        fn burst(&self, host: Host, payer: Payer, cost: Cost) -> usize {
            (0..10_000).filter(|_| self.charge(host, payer, cost, NOW, 1).is_ok()).count()
        }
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
            let limits = limits(LiveRateLimit { requests_per_second: rate, burst: Duration::from_secs(burst.into()), ..LiveRateLimit::default() });
            let capacity = f64::from(rate * burst);
            let (mut tokens, mut at) = (capacity, 0);
            for gap in gaps {
                at += gap;
                tokens = (tokens + gap as f64 / 1000.0 * f64::from(rate)).min(capacity);
                let allowed = limits.allow(host(1, 1), Uptime::from_millis(at));
                // Ticks are rounded.
                let slack = 0.02 * capacity + 0.01;
                let matches = if allowed { tokens >= 1.0 - slack } else { tokens < 1.0 + slack };
                prop_assert!(matches, "{tokens} tokens at {at} ms, allowed: {allowed}");
                tokens -= f64::from(u8::from(allowed));
            }
        }
    }

    #[test]
    fn prefix_has_the_budget_of_sixteen_hosts() {
        let limits = small();
        let bursts: Vec<_> = (0..20).map(|number| limits.burst(host(1, number), Payer::Host, Cost::Request)).collect();
        assert_eq!(bursts, [[100; 16].as_slice(), &[0; 4]].concat());
        let refusal = |host| limits.charge(host, Payer::Host, Cost::Request, NOW, 1).err();
        let refusals = [host(1, 0), host(1, 99), host(2, 0)].map(refusal);
        assert_eq!(refusals, [Some(Refusal::ClientRateLimit), Some(Refusal::PrefixRateLimit), None]);
    }

    #[test]
    fn host_that_shares_a_bucket_with_its_prefix_is_limited() {
        let second = Duration::from_secs(1);
        let limits = limits(LiveRateLimit { requests_per_second: 1, burst: second, ..LiveRateLimit::default() });
        for prefix in 1..100_000 {
            let start = Uptime::from_secs(2 * prefix);
            assert!(limits.allow(host(prefix, 1), start));
            assert!(!limits.allow(host(prefix, 1), start + second / 2), "{prefix}");
        }
    }

    #[test]
    fn debt_behind_the_front_outlasts_the_crowd_in_it() {
        let limits = small();
        assert!((2..10_000).all(|prefix| limits.allow(host(prefix, 1), NOW)));
        assert_eq!(limits.burst(host(1, 1), Payer::Host, Cost::Request), 100);
        let later = NOW + Duration::from_millis(500);
        assert_eq!((0..100).filter(|_| limits.allow(host(1, 1), later)).count(), 50);
    }

    #[test]
    fn all_requests_share_one_budget() {
        assert_eq!(small().burst(host(1, 1), Payer::Host, Cost::Scrape(95)), 10);
        let limits = small();
        let bursts = [Cost::Other, Cost::Request, Cost::Scrape(1), Cost::Stop]
            .map(|it| limits.burst(host(1, 1), Payer::Host, it));
        assert_eq!(bursts, [100, 0, 0, 100], "stops have their own");
    }

    #[test]
    fn user_has_one_budget_at_all_addresses() {
        let limits = small();
        let burst = |prefix, payer| limits.burst(host(prefix, 1), payer, Cost::Request);
        assert_eq!([burst(1, Payer::RestrictedUser(7)), burst(2, Payer::RestrictedUser(7))], [3, 0]);
        assert_eq!([burst(1, Payer::User(7)), burst(2, Payer::User(7))], [100, 0]);
        assert_eq!(
            [burst(1, Payer::Host), burst(1, Payer::User(8))],
            [0, 100],
            "the host has paid, but does not decide"
        );
    }

    #[test]
    fn spoofed_requests_use_up_nothing_of_the_victim() {
        let limits = small();
        assert_eq!(limits.burst(host(1, 1), Payer::Unverified, Cost::Request), 10_000);
        assert_eq!(limits.burst(host(1, 1), Payer::Host, Cost::Request), 100);
        limits.pressure.raise(0.5, NOW);
        let bursts = [host(1, 1), host(2, 1)].map(|host| limits.burst(host, Payer::Unverified, Cost::Request));
        assert_eq!(bursts, [0, 3], "under pressure, the flood is dropped first");
    }

    #[test]
    fn pressure_refuses_the_largest_debtors_first() {
        let limits = limits(LiveRateLimit::default());
        let hosts = [host(1, 1), host(2, 1), host(3, 1)];
        for (host, requests) in hosts.into_iter().zip([400_000, 20_000, 10]) {
            assert!((0..requests).all(|_| limits.allow(host, NOW)));
        }
        for (fill, expected) in [(0.2, [true; 3]), (0.4, [false, true, true]), (1.0, [false, false, true])] {
            limits.pressure.raise(fill, NOW);
            assert_eq!(hosts.map(|host| limits.allow(host, NOW)), expected, "{fill}");
        }
        assert_eq!(hosts.map(|host| limits.allow(host, NOW + Duration::from_secs(10))), [true; 3]);
    }

    #[test]
    fn flood_of_one_host_takes_neither_its_neighbours_nor_stops_along() {
        let limits = limits(LiveRateLimit::default());
        while limits.allow(host(1, 1), NOW) {}
        limits.pressure.raise(1.0, NOW);
        assert!(limits.allow(host(1, 2), NOW));
        assert_eq!(limits.burst(host(1, 1), Payer::User(7), Cost::Stop), 10_000);
    }

    /// 20,000 torrents, each from four local addresses. The emergency divisor is applied in the second case.
    #[test]
    fn seedbox_starts_and_stops_but_cannot_flood() {
        for divisor in [1, RATE_LIMIT_DIVISOR] {
            let limits = limits(LiveRateLimit::default());
            let allowed = |cost, second, count| {
                let charge = || limits.charge(host(1, 1), Payer::Host, cost, Uptime::from_secs(second), divisor);
                (0..count).filter(|_| charge().is_ok()).count()
            };
            assert_eq!(allowed(Cost::Request, 1, 80_000), 80_000);
            assert_eq!(allowed(Cost::Request, 1, 700_000), 720_000 / divisor as usize - 80_000);
            assert!(allowed(Cost::Request, 11, 100_000) <= 2_002 / divisor as usize + 1);
            assert_eq!(allowed(Cost::Stop, 11, 80_000), 80_000);
        }
    }

    #[test]
    fn limits_each_torrent_separately() {
        let limits = limits(LiveRateLimit {
            torrent_announces_per_second: 100,
            burst: Duration::from_secs(1),
            ..LiveRateLimit::default()
        });
        let allowed = |hash: u8| {
            (0..500).filter(|_| limits.allow_torrent(&InfoHash([hash; 20]), false, Uptime::from_secs(9))).count()
        };
        assert_eq!([allowed(1), allowed(2), allowed(1)], [100, 100, 0]);
        let stops = (0..500).filter(|_| limits.allow_torrent(&InfoHash([1; 20]), true, Uptime::from_secs(9)));
        assert_eq!(stops.count(), 100);
    }

    /// A flood from many addresses must neither reset exhausted quotas nor cause false rejections.
    #[test]
    fn address_flood_does_not_affect_others() {
        let limits = small();
        let greedy: Vec<Host> = (0..1000).map(|number| host(0xc000_0000 + number, 1)).collect();
        let start = Uptime::from_secs(100);
        for client in &greedy {
            while limits.allow(*client, start) {}
        }
        let mut rejected = 0;
        let mut passed = 0;
        // One million requests per second, each from a new address.
        for number in 0..2_000_000u32 {
            let now = start + Duration::from_micros(number.into());
            rejected += u32::from(!limits.allow(host(number.into(), 1), now));
            if number.is_multiple_of(1000) {
                // Each greedy client sends one burst per second.
                let client = greedy[number as usize / 1000 % greedy.len()];
                passed += (0..200).filter(|_| limits.allow(client, now)).count();
            }
        }
        // A few of the two billion pairs collide, and about 1 % of collisions hit an exhausted quota.
        assert!(rejected <= 2, "{rejected}");
        // Two seconds at 100 requests per second and client.
        assert!(passed <= greedy.len() * 2 * 100, "{passed}");
    }

    #[test]
    fn divisor_above_the_burst_admits_requests() {
        let settings =
            LiveRateLimit { requests_per_second: 1, burst: Duration::from_secs(1), ..LiveRateLimit::default() };
        for divisor in [1, 2, 4, 10, 1000] {
            let limits = RateLimits::new(&settings, 7);
            let allow = |second: &u64| {
                limits.charge(host(1, 1), Payer::Host, Cost::Request, Uptime::from_secs(*second), divisor).is_ok()
            };
            assert_eq!((0..1000).filter(allow).count() as u32, 1000 / divisor, "divisor {divisor}");
        }
    }
}
