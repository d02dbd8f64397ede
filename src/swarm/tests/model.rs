//! A reference model of the store: nested maps, full scans and clocks that never wrap.

use std::collections::BTreeMap;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ModelPeer {
    pub stamp: Stamp,
    pub seen: u64,
}

impl ModelPeer {
    fn valid(&self, now: u64) -> bool {
        now - self.seen <= TTL.into()
    }

    pub(crate) fn alive(&self, now: u64) -> bool {
        self.valid(now) && self.stamp.role() != Role::Stopped
    }
}

#[derive(Debug, Default)]
pub(crate) struct ModelSwarm {
    pub completed: u32,
    pub peers: BTreeMap<u32, ModelPeer>,
}

/// Swarms by number, peers by number.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub swarms: BTreeMap<u32, ModelSwarm>,
}

impl Model {
    /// Applies an announce for which the store produced `change`. The store may choose which renewals to replicate,
    /// within the bounds asserted here.
    #[expect(clippy::too_many_arguments, reason = "an announce and its result")]
    pub(crate) fn announce<F: AddressFamily>(
        &mut self,
        swarm: u32,
        number: u32,
        event: Event,
        seeder: bool,
        now: u64,
        time: HlcTime,
        change: Option<Record<F>>,
    ) {
        let role = role(event, seeder);
        let alive = self.alive(swarm, now).get(&number).copied();
        if role == Role::Stopped && alive.is_none() {
            return assert!(change.is_none());
        }
        let renews = matches!(event, Event::None | Event::Paused) && alive.is_some_and(|it| it.stamp.role() == role);
        if change.is_none() {
            let replicated = alive.filter(|_| renews).expect("only renewals may skip replication").stamp;
            assert!(time.millis() < replicated.time().millis() + u64::from(TTL / 4) * 1000, "renewal is overdue");
            self.swarms.entry(swarm).or_default().peers.insert(number, ModelPeer { stamp: replicated, seen: now });
            return;
        }
        let swarm = self.swarms.entry(swarm).or_default();
        let mut counted = swarm.peers.get(&number).is_some_and(|old| old.valid(now) && old.stamp.counted());
        // The clients of these tests have downloaded something unless they start.
        let was_downloading = alive.is_some_and(|old| old.stamp.role() != Role::Seeder);
        if seeder && !counted && (event == Event::Completed || (event != Event::Started && was_downloading)) {
            swarm.completed += 1;
            counted = true;
        }
        let stamp = Stamp::new(time, role, counted);
        assert_eq!(change.map(|it| (it.stamp, it.seen, it.key)), Some((stamp, Second::new(now), key::<F>(number))));
        swarm.peers.insert(number, ModelPeer { stamp, seen: now });
    }

    pub(crate) fn merge(&mut self, swarm: u32, number: u32, record: ModelPeer, now: u64) {
        if !record.valid(now) {
            return;
        }
        let peers = &mut self.swarms.entry(swarm).or_default().peers;
        let known = peers.get(&number).copied().filter(|known| known.valid(now));
        let rank = |peer: &ModelPeer| (peer.stamp.with_counted(false), u64::MAX - peer.seen);
        let winner = known.filter(|known| rank(known) > rank(&record)).unwrap_or(record);
        let counted = record.stamp.counted() || known.is_some_and(|known| known.stamp.counted());
        peers.insert(number, ModelPeer { stamp: winner.stamp.with_counted(counted), ..winner });
    }

    pub(crate) fn alive(&self, swarm: u32, now: u64) -> BTreeMap<u32, ModelPeer> {
        let peers = self.swarms.get(&swarm).into_iter().flat_map(|swarm| &swarm.peers);
        peers.filter(|(_, known)| known.alive(now)).map(|(number, known)| (*number, *known)).collect()
    }

    /// Whether a swarm has unexpired records, including tombstones.
    pub(crate) fn remembers(&self, swarm: u32, now: u64) -> bool {
        self.swarms.get(&swarm).is_some_and(|swarm| swarm.peers.values().any(|known| known.valid(now)))
    }

    pub(crate) fn counts(&self, swarm: u32, now: u64) -> Counts {
        let alive = self.alive(swarm, now);
        let of = |role| alive.values().filter(|known| known.stamp.role() == role).count() as u32;
        Counts {
            seeders: of(Role::Seeder),
            leechers: of(Role::Leecher) + of(Role::PartialSeed),
            partial_seeds: of(Role::PartialSeed),
            completed: self.swarms.get(&swarm).map_or(0, |swarm| swarm.completed),
        }
    }

    /// Returns the peers that a reply to `requester` may have.
    pub(crate) fn eligible(&self, swarm: u32, requester: u32, role: Role, now: u64) -> Vec<u32> {
        let mut eligible = Vec::new();
        for (number, _) in self.alive(swarm, now) {
            if number != requester && role != Role::Stopped {
                eligible.push(number);
            }
        }
        eligible
    }
}

pub(crate) fn role(event: Event, seeder: bool) -> Role {
    match (event, seeder) {
        (Event::Stopped, _) => Role::Stopped,
        (_, true) => Role::Seeder,
        (Event::Paused, false) => Role::PartialSeed,
        (_, false) => Role::Leecher,
    }
}
