//! Explains the reply to a traced announce in its span.

use tidings_swarm::{Explanation, PeerCount, Reply, Requester, Second, Withheld};
use tidings_telemetry::trace::RequestTrace;
use tidings_telemetry::trace::names::key;

use super::message::AnnounceRequest;
use super::partitions::Partitions;
use crate::partition::{StoredFamily, with_layout};

/// Bounds the records of each role that are read for one span.
const SAMPLES: usize = 256;

/// Records what the `reply` to `requester` lacks, and why.
#[cold]
pub(super) fn trace_reply(
    partitions: &mut Partitions,
    request: &mut AnnounceRequest,
    requester: Requester,
    reply: &Reply,
    now: Second,
) {
    let swarm = request.key();
    let other_family = requester.peer.family().other();
    let other_peers = reply.other_peers.len() / other_family.stride();
    let requester = Requester { want: requester.want - other_peers, ..requester };
    let mut explanation =
        with_layout!(request.layout(), F => F::store_mut(partitions).explain(&swarm, &requester, now, SAMPLES));
    let counts =
        with_layout!(request.layout().other_family(), F => F::store(partitions).counts(swarm.hash, &swarm.info_hash));
    let peers = (counts.seeders as usize + counts.leechers as usize).saturating_sub(other_peers);
    // A span does not tell the seeders apart.
    explanation.withhold(Withheld::OtherFamily, PeerCount { peers, seeders: 0 });
    if let Some(trace) = request.trace.get() {
        record(trace, &explanation);
    }
}

fn record(trace: &mut RequestTrace, explanation: &Explanation) {
    let withheld = explanation.withheld().map(|(reason, count)| format!("{}:{}", reason.label(), count.peers));
    let withheld: Vec<String> = withheld.collect();
    if !withheld.is_empty() {
        trace.root().set_once(key::WITHHELD, withheld.join(","));
    }
    trace.root().set_once(key::SWARM_PEERS, explanation.stored.peers as i64);
    if explanation.is_estimate {
        trace.root().set_once(key::SWARM_SAMPLED, true);
    }
    if let Some(host) = explanation.largest_host {
        trace.root().set_once(key::LARGEST_HOST_PEERS, host.peers as i64);
        if host.stands_out {
            trace.name_largest_host(host.ip);
        }
    }
    if let Some(prefix) = explanation.largest_prefix {
        trace.root().set_once(key::LARGEST_PREFIX_PEERS, prefix.peers as i64);
    }
}
