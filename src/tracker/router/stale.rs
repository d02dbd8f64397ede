//! Cache of remote announce replies, served when no holder is reachable.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tidings_common::clock::Uptime;
use tidings_protocol::{Audience, Counts, Family};
use tidings_swarm::PeerFilter;

use crate::access::Bans;
use crate::access::Emergency;

/// Minimum age before an entry is replaced. Avoids rewriting popular swarms many times per second.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Time that other nodes get to hide the peers of a banned user.
const BAN_DELAY: Duration = Duration::from_secs(10);

const AUDIENCES: [Audience; 4] = [Audience::Loopback, Audience::Local, Audience::Overlay, Audience::Internet];

/// A bounded cache of the last reply per swarm and audience. Evicts the oldest entry.
pub struct StaleCache {
    /// Ordered by insertion; reads do not promote an entry.
    entries: Option<Mutex<LruCache<Key, Entry>>>,
    /// Has the peer TTL.
    emergency: Arc<Emergency>,
    bans: Arc<Bans>,
    last_ban: Mutex<LastBan>,
}

/// A remote node's reply for one swarm.
pub struct SwarmReply<'a> {
    /// The keyed hash of the info hash.
    pub hash: u64,
    pub family: Family,
    /// Where the client was that got the reply.
    pub audience: Audience,
    pub counts: Counts,
    /// Peers in compact form (BEP 23, BEP 7).
    pub peers: &'a [u8],
}

/// Includes the audience, so that a reply to the internet does not replace the only one that has the peers of a LAN.
type Key = (u64, Family, Audience);

struct Entry {
    at: Uptime,
    counts: Counts,
    peers: Box<[u8]>,
}

/// The latest ban of a user that the cache has noticed.
#[derive(Default)]
struct LastBan {
    generation: u64,
    /// The uptime from which replies are free of that user's peers.
    effective_at: Uptime,
}

impl StaleCache {
    /// Creates a cache of up to `swarms` entries that expire after the peer TTL. Zero disables the cache.
    pub fn new(swarms: usize, emergency: Arc<Emergency>, bans: Arc<Bans>) -> Self {
        let entries = NonZeroUsize::new(swarms).map(|swarms| {
            // Allocate lazily, since most nodes never fill the cache.
            let mut entries = LruCache::unbounded();
            entries.resize(swarms);
            Mutex::new(entries)
        });
        Self { entries, emergency, bans, last_ban: Mutex::default() }
    }

    fn ttl(&self, now: Uptime) -> Duration {
        Duration::from_secs(self.emergency.peer_ttl(now).into())
    }

    /// Returns the time of the oldest entry that may be served. Replies do not name users, so a ban outdates them all.
    fn valid_from(&self, now: Uptime) -> Uptime {
        let mut last_ban = self.last_ban.lock();
        let generation = self.bans.list().user_generation;
        if generation != last_ban.generation {
            *last_ban = LastBan { generation, effective_at: now + BAN_DELAY };
        }
        last_ban.effective_at.max(now.saturating_sub(self.ttl(now)))
    }

    /// Stores the replies of a batch.
    pub fn put(&self, mut replies: Vec<SwarmReply<'_>>, now: Uptime) {
        let Some(entries) = &self.entries else { return };
        if now < self.valid_from(now) {
            return;
        }
        let mut entries = entries.lock();
        let is_fresh = |entry: &Entry| now.duration_since(entry.at) < REFRESH_INTERVAL;
        // Look up all entries first, so that CPU cache misses overlap. Empty peer lists are not worth caching.
        replies.retain(|reply| {
            !reply.peers.is_empty() && !entries.peek(&(reply.hash, reply.family, reply.audience)).is_some_and(is_fresh)
        });
        for SwarmReply { hash, family, audience, counts, peers } in replies {
            entries.put((hash, family, audience), Entry { at: now, counts, peers: peers.into() });
        }
    }

    /// Evicts expired entries.
    pub(crate) fn evict_expired(&self, now: Uptime) {
        let Some(entries) = &self.entries else { return };
        let mut entries = entries.lock();
        while entries.peek_lru().is_some_and(|(_, entry)| now.duration_since(entry.at) > self.ttl(now)) {
            entries.pop_lru();
        }
    }

    /// Evicts all entries.
    pub(super) fn clear(&self) {
        if let Some(entries) = &self.entries {
            entries.lock().clear();
        }
    }

    /// Returns a torrent's cached counts.
    pub(super) fn counts(&self, hash: u64, now: Uptime) -> Option<Counts> {
        let entries = self.entries.as_ref()?.lock();
        let entry = latest(&entries, hash)?;
        (entry.at >= self.valid_from(now)).then_some(entry.counts)
    }

    /// Returns a torrent's cached counts, and up to `num_want` unblocked peers in compact form. They come from a reply
    /// to another audience if there is none to this one.
    pub fn get(
        &self,
        hash: u64,
        family: Family,
        audience: Audience,
        num_want: u16,
        now: Uptime,
    ) -> Option<(Counts, Vec<u8>)> {
        let entries = self.entries.as_ref()?.lock();
        let valid_from = self.valid_from(now);
        let find = |audience| entries.peek(&(hash, family, audience)).filter(|entry| entry.at >= valid_from);
        let entry = find(audience).or_else(|| AUDIENCES.into_iter().find_map(find))?;
        let bans = self.bans.list();
        let is_allowed = |peer: &&[u8]| address(peer, family).is_some_and(|ip| !bans.hides(ip, None));
        let peers = entry.peers.chunks(family.stride()).filter(is_allowed).take(num_want.into());
        Some((latest(&entries, hash)?.counts, peers.flatten().copied().collect()))
    }
}

/// Returns the latest reply about a torrent, whoever has got it.
fn latest(entries: &LruCache<Key, Entry>, hash: u64) -> Option<&Entry> {
    let keys = [Family::V4, Family::V6].map(|family| AUDIENCES.map(|audience| (hash, family, audience)));
    keys.as_flattened().iter().filter_map(|key| entries.peek(key)).max_by_key(|entry| entry.at)
}

/// Returns the address of a peer in compact form.
fn address(peer: &[u8], family: Family) -> Option<IpAddr> {
    match family {
        Family::V4 => peer.first_chunk::<4>().copied().map(IpAddr::from),
        Family::V6 => peer.first_chunk::<16>().copied().map(IpAddr::from),
    }
}

#[cfg(test)]
mod tests {
    use ipnet::IpNet;
    use tidings_config::Settings;

    use super::*;
    use crate::access::{Access, Emergency, FileLists};

    const fn at(second: u64) -> Uptime {
        Uptime::from_secs(second)
    }

    fn reply(hash: u64, counts: Counts, peers: &[u8]) -> Vec<SwarmReply<'_>> {
        vec![SwarmReply { hash, family: Family::V4, audience: Audience::Local, counts, peers }]
    }

    fn with_ttl(seconds: u16) -> Arc<Emergency> {
        let emergency = Emergency::new(&Settings::default());
        emergency.set_retention(seconds, 0);
        Arc::new(emergency)
    }

    #[test]
    fn keeps_last_reply_until_ttl() {
        let cache = StaleCache::new(2, with_ttl(60), Arc::default());
        let counts = Counts { seeders: 1, ..Counts::default() };
        cache.put(reply(1, counts, &[1; 12]), at(1));
        assert_eq!(cache.get(1, Family::V4, Audience::Local, 50, at(61)), Some((counts, vec![1; 12])));
        assert_eq!(cache.get(1, Family::V4, Audience::Local, 1, at(61)), Some((counts, vec![1; 6])));
        assert_eq!(cache.get(1, Family::V6, Audience::Local, 1, at(1)), None);
        assert_eq!(cache.get(1, Family::V4, Audience::Local, 50, at(62)), None);
        cache.put(reply(1, counts, &[2; 6]), at(3));
        assert_eq!(cache.get(1, Family::V4, Audience::Local, 50, at(3)).unwrap().1, [2; 6]);
        let held = || cache.entries.as_ref().unwrap().lock().len();
        cache.evict_expired(at(63));
        assert_eq!(held(), 1);
        cache.evict_expired(at(64));
        assert_eq!(held(), 0);
    }

    #[test]
    fn prefers_a_reply_to_the_same_audience() {
        let cache = StaleCache::new(2, with_ttl(60), Arc::default());
        let peers = |audience| cache.get(1, Family::V4, audience, 50, at(5)).unwrap().1;
        cache.put(reply(1, Counts::default(), &[10; 6]), at(1));
        assert_eq!(peers(Audience::Internet), [10; 6]);

        let counts = Counts { seeders: 1, ..Counts::default() };
        let later = SwarmReply { hash: 1, family: Family::V4, audience: Audience::Internet, counts, peers: &[8; 6] };
        cache.put(vec![later], at(5));
        assert_eq!(peers(Audience::Local), [10; 6]);
        assert_eq!(peers(Audience::Internet), [8; 6]);
        assert_eq!(cache.counts(1, at(5)), Some(counts));
    }

    #[test]
    fn announces_and_scrapes_get_the_latest_counts_of_either_family() {
        let cache = StaleCache::new(2, with_ttl(60), Arc::default());
        let counts = Counts { seeders: 2, ..Counts::default() };
        cache.put(reply(1, Counts::default(), &[1; 6]), at(1));
        let later = SwarmReply { hash: 1, family: Family::V6, audience: Audience::Local, counts, peers: &[2; 18] };
        cache.put(vec![later], at(2));
        assert_eq!(cache.counts(1, at(2)), Some(counts));
        assert_eq!(cache.get(1, Family::V4, Audience::Local, 1, at(2)), Some((counts, vec![1; 6])));
    }

    #[test]
    fn serves_no_blocked_host_or_banned_user() {
        let settings = Settings::default();
        let access = Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings)));
        let cache = StaleCache::new(2, with_ttl(60), access.bans().clone());
        let put = |second| cache.put(reply(1, Counts::default(), &[[1; 6], [2; 6]].concat()), at(second));
        let get = |second| cache.get(1, Family::V4, Audience::Local, 1, at(second)).map(|(_, peers)| peers);
        put(1);
        let blocked = ["1.1.1.1/32".parse::<IpNet>().unwrap()].into_iter().collect();
        access.replace(FileLists { blocked, ..FileLists::default() });
        assert_eq!(get(1), Some(vec![2; 6]));

        access.bans().set_users(vec![7], |_| true);
        put(3);
        assert_eq!(get(13), None, "the holder may not have heard of the ban");
        put(13);
        access.bans().set_users(Vec::new(), |_| true);
        assert_eq!(get(13), Some(vec![2; 6]));
    }

    #[test]
    fn respects_capacity_including_zero() {
        let cache = StaleCache::new(2, with_ttl(1), Arc::default());
        for hash in 0..3 {
            cache.put(reply(hash, Counts::default(), &[0; 6]), at(1));
        }
        let held: Vec<_> =
            (0..3).filter(|hash| cache.get(*hash, Family::V4, Audience::Local, 1, at(1)).is_some()).collect();
        assert_eq!(held, [1, 2]);
        let off = StaleCache::new(0, with_ttl(1), Arc::default());
        off.put(reply(0, Counts::default(), &[0; 6]), at(1));
        assert_eq!(off.get(0, Family::V4, Audience::Local, 1, at(1)), None);
    }
}
