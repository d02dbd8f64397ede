//! Exact count of lost peers, taken while the load is running.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use crate::job::{Job, PeerState};
use crate::population::Population;
use crate::response::TrackerResponse;
use crate::workload::Workload;

/// The result of a census.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Peers whose announce was acknowledged before the census started.
    pub acknowledged: u64,
    /// Acknowledged peers that the tracker did not return.
    pub missing: u64,
}

/// Census state shared by all workers.
pub(super) struct CensusState<'a> {
    population: &'a Population,
    acknowledged: Vec<u32>,
    seen: Vec<AtomicBool>,
    swarms_observed: AtomicU32,
}

impl<'a> CensusState<'a> {
    /// Snapshots the currently acknowledged peers, which must not stop during the census.
    pub(super) fn new(population: &'a Population) -> Self {
        let acknowledged =
            (0..population.peers()).filter(|peer| population.state(*peer) != PeerState::Absent).collect();
        let seen = (0..population.peers()).map(|_| AtomicBool::new(false)).collect();
        Self { population, acknowledged, seen, swarms_observed: AtomicU32::new(0) }
    }

    /// Ends a pass. Returns `None` unless the tracker has responded for every swarm in it.
    pub(super) fn end_pass(&self) -> Option<Census> {
        let missing = self.acknowledged.iter().filter(|peer| !self.seen[**peer as usize].load(Relaxed)).count() as u64;
        let complete = self.swarms_observed.swap(0, Relaxed) == self.population.swarms();
        complete.then_some(Census { acknowledged: self.acknowledged.len() as u64, missing })
    }
}

/// Joins every swarm once and leaves it again. Each pass adds to the peers that earlier ones have seen.
pub(super) struct CensusWorkload<'a> {
    state: &'a CensusState<'a>,
    next: Vec<u32>,
    pending: Vec<Vec<Job>>,
}

impl<'a> CensusWorkload<'a> {
    pub(super) fn new(state: &'a CensusState<'a>) -> Self {
        let sources = state.population.sources();
        Self { state, next: (0..sources).collect(), pending: vec![Vec::new(); sources as usize] }
    }
}

impl Workload for CensusWorkload<'_> {
    fn next(&mut self, source: u32) -> Option<Job> {
        let population = self.state.population;
        self.pending[source as usize].pop().or_else(|| {
            let next = &mut self.next[source as usize];
            let swarm = *next;
            *next = swarm.saturating_add(population.sources());
            (swarm < population.swarms()).then_some(Job::Observe { swarm, leave: false })
        })
    }

    fn succeeded(&mut self, source: u32, job: Job, response: &TrackerResponse<'_>) {
        let (Job::Observe { swarm, leave: false }, TrackerResponse::Announce(peers)) = (job, response) else { return };
        let population = self.state.population;
        for peer in peers.iter().filter_map(|peer| population.peer_at(peer.ip(), peer.port())) {
            if population.swarm_of(peer) == swarm {
                self.state.seen[peer as usize].store(true, Relaxed);
            }
        }
        self.state.swarms_observed.fetch_add(1, Relaxed);
        self.pending[source as usize].push(Job::Observe { swarm, leave: true });
    }

    fn failed(&mut self, source: u32, job: Job) {
        self.pending[source as usize].push(job);
    }
}

#[cfg(test)]
mod tests {
    use tidings_protocol::udp::Peers;

    use super::*;
    use crate::population::tests::{ZIPF, spec};

    #[test]
    fn unreturned_peer_counts_as_missing() {
        let population = Population::new(&spec(1, 7, ZIPF, true));
        for peer in 0..3 {
            population.set_state(peer, PeerState::Seeder);
        }
        let state = CensusState::new(&population);
        let mut workload = CensusWorkload::new(&state);
        let job = workload.next(0).unwrap();
        assert!((1..7).all(|source| workload.next(source).is_none()));
        workload.failed(0, job);
        assert_eq!((workload.next(0), state.end_pass()), (Some(job), None));

        // Acknowledged during the census, so neither expected nor missing.
        population.set_state(3, PeerState::Seeder);
        let peer = |peer: u32| {
            let port = population.port_of(peer).to_be_bytes();
            let ip = Population::address(peer % 7).octets();
            [ip[0], ip[1], ip[2], ip[3], port[0], port[1]]
        };
        workload.succeeded(0, job, &TrackerResponse::Announce(Peers::V4(&[peer(0), peer(2)])));
        assert_eq!(state.end_pass(), Some(Census { acknowledged: 3, missing: 1 }));
        assert_eq!(workload.next(0), Some(Job::Observe { swarm: 0, leave: true }));
        assert_eq!(workload.next(0), None);
    }
}
