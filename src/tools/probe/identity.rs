//! Random peers, swarms and trace ids that keep rounds from interfering with each other.

use rand::RngExt;
use rand::rngs::StdRng;
use tidings_protocol::client::AnnounceParams;
use tidings_protocol::{Event, InfoHash, health_check};
use tidings_telemetry::trace::NO_PARENT;

/// Start of the dynamic port range (RFC 6335), which has no assigned services.
const FIRST_PORT: u16 = 49_152;
/// Exceeds the size of any probe swarm, so that surplus peers are visible.
const NUM_WANT: i32 = 50;

/// Peers announced to one target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Identities {
    /// First peer of the target's own swarm.
    pub seeder: AnnounceParams,
    /// Second peer of the target's own swarm.
    pub leecher: AnnounceParams,
    /// Only seeder of a second swarm. The replication check expects it on all other targets.
    pub source: AnnounceParams,
    /// Polls this target for the sources of the others, using their info hashes.
    pub observer: AnnounceParams,
}

/// Returns the first announce of a new peer that has `left` bytes to download.
pub fn random_peer(info_hash: InfoHash, left: i64, random: &mut StdRng) -> AnnounceParams {
    let mut peer_id = *b"-TI0000-            ";
    peer_id[8..].copy_from_slice(hex::encode(random.random::<[u8; 6]>()).as_bytes());
    let port = random.random_range(FIRST_PORT..=u16::MAX);
    AnnounceParams { info_hash, peer_id, key: random.random(), event: Event::Started, left, num_want: NUM_WANT, port }
}

/// Generates identities for `targets` targets. All ports are distinct.
pub(crate) fn identities(targets: usize, random: &mut StdRng) -> Vec<Identities> {
    let mut ports: Vec<u16> = Vec::with_capacity(targets * 4);
    let mut next = |info_hash, left, random: &mut StdRng| {
        loop {
            let peer = random_peer(info_hash, left, random);
            if !ports.contains(&peer.port) {
                ports.push(peer.port);
                break peer;
            }
        }
    };
    let mut all = Vec::with_capacity(targets);
    for _ in 0..targets {
        let swarm = InfoHash(random.random());
        let mut shared = InfoHash(random.random());
        shared.0[12..].copy_from_slice(&health_check::SHARED_SUFFIX);
        all.push(Identities {
            seeder: next(swarm, 0, random),
            leecher: next(swarm, 1, random),
            source: next(shared, 0, random),
            observer: next(shared, 1, random),
        });
    }
    all
}

/// A W3C trace context sent with probe requests.
#[derive(Clone, Debug)]
pub struct Trace {
    /// Trace id: 32 hexadecimal digits.
    pub id: String,
    /// Value of the `traceparent` header, with the sampled flag set.
    pub parent: String,
}

impl Trace {
    pub fn new(random: &mut StdRng) -> Self {
        let id = hex::encode(random.random::<[u8; 16]>());
        Self { parent: format!("00-{id}-{NO_PARENT}-01"), id }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn peers_and_swarms_are_distinct() {
        let mut random = StdRng::seed_from_u64(1);
        let all = identities(16, &mut random);
        let peers = |it: &Identities| [it.seeder, it.leecher, it.source, it.observer];
        let ports: HashSet<_> = all.iter().flat_map(peers).map(|peer| peer.port).collect();
        assert_eq!(ports.len(), 64);
        let swarms: HashSet<_> = all.iter().flat_map(peers).map(|peer| peer.info_hash).collect();
        assert_eq!(swarms.len(), 32);
        assert!(!swarms.contains(&identities(1, &mut random)[0].seeder.info_hash));
        assert!(all[0].seeder.peer_id.iter().all(u8::is_ascii_graphic));
    }

    #[test]
    fn traceparent_has_sampled_flag() {
        let trace = Trace::new(&mut StdRng::seed_from_u64(1));
        assert_eq!((trace.id.len(), trace.parent.len()), (32, 55));
        assert!(trace.parent.starts_with(&format!("00-{}-", trace.id)) && trace.parent.ends_with("-01"));
    }
}
