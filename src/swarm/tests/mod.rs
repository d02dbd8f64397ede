//! Store tests and their shared fixtures.

mod bounds;
mod clients;
mod digests;
mod explain;
mod fairness;
mod filter;
mod hosts;
mod listing;
mod merging;
mod model;
mod reachable;
mod replication;
mod replies;
mod selection;
mod sequences;
mod traps;
mod users;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use tidings_protocol::{Announce, Counts, Event, Family, InfoHash, PeerAddr};

use super::*;

/// The lifetime of a peer in these tests, in seconds.
const TTL: u16 = 2700;
/// For a regular interval of half an hour.
const INTERVALS: Intervals = Intervals { overdue_after: 2100, short: 120 };

fn keyed_hash() -> KeyedHash {
    KeyedHash::new(b"sixteen  secrets")
}

fn unlimited() -> Arc<Quota> {
    Arc::new(Quota::new(usize::MAX, usize::MAX, usize::MAX))
}

fn store<F: AddressFamily>() -> Store<F> {
    Store::new(keyed_hash(), PartitionCount::new(4), TTL, unlimited())
}

fn info_hash(number: u32) -> InfoHash {
    let mut bytes = [7; 20];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    InfoHash(bytes)
}

fn peer<F: AddressFamily>(number: u32) -> PeerAddr {
    let [_, a, b, c] = number.to_be_bytes();
    let ip: IpAddr = match F::FAMILY {
        Family::V4 => Ipv4Addr::new(10, a, b, c).into(),
        Family::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, a.into(), u16::from_be_bytes([b, c])).into(),
    };
    PeerAddr::new(ip, 6881)
}

fn key<F: AddressFamily>(number: u32) -> F::Key {
    F::key(peer::<F>(number)).unwrap()
}

/// Returns an announce that asks for no peers, from a client that has downloaded something unless it starts.
fn announce(swarm: u32, peer: PeerAddr, event: Event, seeder: bool) -> Announce {
    let has_downloaded = event != Event::Started;
    Announce {
        info_hash: info_hash(swarm),
        peer,
        event,
        seeder,
        has_downloaded,
        habit: Default::default(),
        client: 0,
        num_want: 0,
        takes_both_families: false,
    }
}

/// A store with a manual clock and deterministic randomness.
struct Tracker<F: AddressFamily> {
    store: Store<F>,
    clock: Hlc,
    /// The clock's reading at the latest announce.
    last: HlcTime,
    /// The delta produced by the latest announce.
    change: Option<Record<F>>,
    /// Seconds since the start.
    now: u64,
    random: u64,
}

impl<F: AddressFamily> Tracker<F> {
    fn new() -> Self {
        Self::with_quota(unlimited())
    }

    fn with_quota(quota: Arc<Quota>) -> Self {
        let mut store = Store::new(keyed_hash(), PartitionCount::new(4), TTL, quota);
        store.enable_digests();
        store.set_intervals(INTERVALS);
        Self { store, clock: Hlc::default(), last: HlcTime::default(), change: None, now: 65_000, random: 1 }
    }

    fn now(&self) -> Second {
        Second::new(self.now)
    }

    /// Announces a peer and returns the counts and the peers returned to it.
    fn announce(
        &mut self,
        swarm: u32,
        number: u32,
        event: Event,
        seeder: bool,
        num_want: u16,
    ) -> (Counts, Vec<F::Key>) {
        let announce = Announce { num_want, ..announce(swarm, peer::<F>(number), event, seeder) };
        let (counts, reply) = self.serve(&announce, key::<F>(number));
        (counts, keys::<F>(&reply.peers))
    }

    /// Applies an announce and makes its reply, as an owner does.
    fn serve(&mut self, announce: &Announce, key: F::Key) -> (Counts, Reply) {
        let swarm = keyed_hash().swarm_key(announce.info_hash);
        let now = self.now();
        self.last = self.clock.tick(self.now * 1000);
        self.store.prefetch([(swarm.hash, Some(key))].into_iter());
        let outcome = self.store.announce(swarm.hash, announce, key, now, self.last);
        self.change = outcome.change;
        self.random = random(self.random);
        let requester = Requester {
            peer: announce.peer,
            client: F::client(&key),
            role: Role::of(announce),
            stage: outcome.stage,
            want: announce.num_want.into(),
            random: self.random,
        };
        let mut reply = Reply::default();
        if requester.role != Role::Stopped {
            self.store.reply::<V6>(None, &swarm, &requester, now, &mut reply);
        }
        (outcome.counts, reply)
    }

    /// Applies an announce of any key, without selecting peers.
    fn apply(&mut self, swarm: u32, key: F::Key, event: Event, seeder: bool) -> AppliedAnnounce<F> {
        let announce = announce(swarm, F::peer(key), event, seeder);
        let time = self.clock.tick(self.now * 1000);
        self.store.announce(keyed_hash().info_hash(&announce.info_hash), &announce, key, self.now(), time)
    }

    fn leecher(&mut self, swarm: u32, number: u32) -> (Counts, Vec<F::Key>) {
        self.announce(swarm, number, Event::None, false, 50)
    }

    fn seeder(&mut self, swarm: u32, number: u32) -> (Counts, Vec<F::Key>) {
        self.announce(swarm, number, Event::None, true, 50)
    }

    fn stop(&mut self, swarm: u32, number: u32) -> (Counts, Vec<F::Key>) {
        self.announce(swarm, number, Event::Stopped, false, 50)
    }

    fn counts(&self, swarm: u32) -> Counts {
        let info_hash = info_hash(swarm);
        self.store.counts(keyed_hash().info_hash(&info_hash), &info_hash)
    }

    fn sweep_all(&mut self) {
        sweep_all(&mut self.store, Second::new(self.now));
    }
}

/// Completes the current pass and one more, in steps of an odd size.
fn sweep_all<F: AddressFamily>(store: &mut Store<F>, now: Second) {
    for _ in 0..2 {
        while !store.sweep(37, now) {}
    }
}

/// Parses a compact peer list, asserting that it is well-formed and free of duplicates.
fn keys<F: AddressFamily>(compact: &[u8]) -> Vec<F::Key> {
    assert_eq!(compact.len() % F::FAMILY.stride(), 0);
    let keys: Vec<_> = compact.chunks(F::FAMILY.stride()).map(|bytes| F::key_from(bytes).unwrap()).collect();
    let distinct: BTreeSet<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
    assert_eq!(distinct.len(), keys.len(), "duplicate peer");
    keys
}

/// One step of SplitMix64.
fn random(seed: u64) -> u64 {
    mix(seed.wrapping_add(0x9E37_79B9_7F4A_7C15))
}
