//! Finds exactly which acknowledged peers a tracker no longer knows, while the load runs.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use super::answer::Answer;
use super::job::{Job, PeerState};
use super::population::Population;
use super::workload::Workload;

/// The result of a census.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Census {
    /// Peers whose announce was acknowledged before the census began.
    pub(crate) acknowledged: u64,
    /// Of these, peers that the tracker did not return.
    pub(crate) missing: u64,
}

/// What all workers have found.
pub(super) struct Found<'a> {
    population: &'a Population,
    acknowledged: Vec<u32>,
    seen: Vec<AtomicBool>,
    looked: AtomicU32,
}

impl<'a> Found<'a> {
    /// Expects the peers that are acknowledged by now. They must not stop during the census.
    pub(super) fn new(population: &'a Population) -> Self {
        let acknowledged =
            (0..population.peers()).filter(|peer| population.state(*peer) != PeerState::Absent).collect();
        let seen = (0..population.peers()).map(|_| AtomicBool::new(false)).collect();
        Self { population, acknowledged, seen, looked: AtomicU32::new(0) }
    }

    /// `None` if some swarms were not answered.
    pub(super) fn census(&self) -> Option<Census> {
        let missing = self.acknowledged.iter().filter(|peer| !self.seen[**peer as usize].load(Relaxed)).count() as u64;
        let complete = self.looked.load(Relaxed) == self.population.swarms();
        complete.then_some(Census { acknowledged: self.acknowledged.len() as u64, missing })
    }
}

/// Joins every swarm once and leaves it again.
pub(super) struct Look<'a> {
    found: &'a Found<'a>,
    next: Vec<u32>,
    again: Vec<Vec<Job>>,
}

impl<'a> Look<'a> {
    pub(super) fn new(found: &'a Found<'a>) -> Self {
        let sources = found.population.sources();
        Self { found, next: (0..sources).collect(), again: vec![Vec::new(); sources as usize] }
    }
}

impl Workload for Look<'_> {
    fn next(&mut self, source: u32) -> Option<Job> {
        let population = self.found.population;
        self.again[source as usize].pop().or_else(|| {
            let next = &mut self.next[source as usize];
            let swarm = *next;
            *next = swarm.saturating_add(population.sources());
            (swarm < population.swarms()).then_some(Job::Observe { swarm, leave: false })
        })
    }

    fn answered(&mut self, source: u32, job: Job, answer: &Answer<'_>) {
        let (Job::Observe { swarm, leave: false }, Answer::Announce(peers)) = (job, answer) else { return };
        let population = self.found.population;
        for peer in peers.iter().filter_map(|peer| population.peer_at(peer.ip(), peer.port())) {
            if population.swarm_of(peer) == swarm {
                self.found.seen[peer as usize].store(true, Relaxed);
            }
        }
        self.found.looked.fetch_add(1, Relaxed);
        self.again[source as usize].push(Job::Observe { swarm, leave: true });
    }

    fn failed(&mut self, source: u32, job: Job) {
        self.again[source as usize].push(job);
    }
}

#[cfg(test)]
mod tests {
    use super::super::population::tests::{ZIPF, spec};
    use super::*;
    use tidings_protocol::udp::Peers;

    #[test]
    fn a_peer_that_is_not_returned_is_missing() {
        let population = Population::new(&spec(1, 7, ZIPF, true));
        (0..3).for_each(|peer| population.set_state(peer, PeerState::Seeder));
        let found = Found::new(&population);
        let mut look = Look::new(&found);
        let job = look.next(0).unwrap();
        assert!((1..7).all(|source| look.next(source).is_none()));
        look.failed(0, job);
        assert_eq!((look.next(0), found.census()), (Some(job), None));

        // Acknowledged during the census, so neither expected nor missing.
        population.set_state(3, PeerState::Seeder);
        let peer = |peer: u32| {
            let port = population.port_of(peer).to_be_bytes();
            let ip = Population::address(peer % 7).octets();
            [ip[0], ip[1], ip[2], ip[3], port[0], port[1]]
        };
        look.answered(0, job, &Answer::Announce(Peers::V4(&[peer(0), peer(2)])));
        assert_eq!(found.census(), Some(Census { acknowledged: 3, missing: 1 }));
        assert_eq!(look.next(0), Some(Job::Observe { swarm: 0, leave: true }));
        assert_eq!(look.next(0), None);
    }
}
