//! Loads what a batch of requests will read into the CPU cache.
//!
//! A request follows up to five pointers, from the index of its partition to the record of its peer, and in a large store
//! each of them misses the cache. One request must wait for them in turn, but the requests of a batch can wait together.
//! So each step here asks for the next cache line of every request, and reads only what the step before has asked for.
//! No key is compared, because a wrong guess merely loads a line in vain.

use super::Store;
use crate::cache;
use crate::peers::Peers;
use crate::record::AddressFamily;

impl<F: AddressFamily> Store<F> {
    /// Prepares for a batch of requests. Each has the keyed hash of its swarm, and the key of any peer that it will store.
    pub fn prefetch(&self, batch: impl Iterator<Item = (u64, Option<F::Key>)> + Clone) {
        if self.is_empty() {
            return;
        }
        for (hash, _) in batch.clone() {
            self.indexes[self.partition(hash)].prefetch(hash);
        }

        let mut announces = Vec::with_capacity(batch.size_hint().0);
        for (hash, key) in batch {
            let swarm = self.indexes[self.partition(hash)].guess(hash).map(|at| &self.swarms[at]);
            if let Some(swarm) = swarm {
                cache::load(swarm);
            }
            announces.extend(key.map(|key| (swarm, key)));
        }

        let mut large_swarms = Vec::with_capacity(announces.len());
        for (swarm, key) in announces {
            match swarm.map(|swarm| &swarm.peers) {
                Some(Peers::Large(large)) => {
                    cache::load(&**large);
                    large_swarms.push((large, key, self.hash.hash(key.as_ref())));
                    continue;
                }
                Some(Peers::Small(records)) => cache::load(records.as_slice()),
                Some(Peers::Inline { .. }) | None => {}
            }
            self.quota.prefetch::<F>(&key);
        }

        for (large, _, key_hash) in &large_swarms {
            large.prefetch(*key_hash);
        }
        for (large, key, key_hash) in large_swarms {
            match large.guess(key_hash) {
                Some(record) => cache::load(record),
                None => self.quota.prefetch::<F>(&key),
            }
        }
    }
}
