//! Explains the reply to a traced announce in its span.

use tidings_common::clock::Now;
use tidings_protocol::{Event, Family};
use tidings_swarm::{Explanation, PeerCount, Requester, Role, Second, Withheld};
use tidings_telemetry::trace::RequestTrace;
use tidings_telemetry::trace::names::key;

use super::message::{AnnounceReplyTo, AnnounceRequest};
use super::partitions::Partitions;
use crate::partition::{StoredFamily, with_layout};

/// Bounds the records of each role that are read for one span.
const SAMPLES: usize = 256;

/// Records what `peers`, the reply that `random` has selected, lacks and why.
#[cold]
pub(super) fn trace_reply(partitions: &Partitions, request: &mut AnnounceRequest, peers: &[u8], random: u64, now: Now) {
    let explained = with_layout!(request.layout(), F => explain::<F>(partitions, request, peers, random, now));
    if let Some((trace, explanation)) = request.trace.get().zip(explained) {
        record(trace, &explanation);
    }
}

/// Returns `None` for a peer that has stopped, and so wants no others.
fn explain<F: StoredFamily>(
    partitions: &Partitions,
    request: &AnnounceRequest,
    peers: &[u8],
    random: u64,
    now: Now,
) -> Option<Explanation> {
    let role = Role::of(&request.announce);
    if role == Role::Stopped {
        return None;
    }
    let is_follow_up = request.announce.event != Event::Started;
    let want = request.announce.num_want.into();
    let requester = Requester { key: request.peer_key::<F>()?, role, is_follow_up, want, random };
    let now = Second::new(now.uptime.as_secs());
    let mut explanation = F::store(partitions).explain(&request.key(), requester, peers, now, SAMPLES);
    let other_family = match (F::FAMILY, &request.reply_to) {
        (Family::V4, _) => Family::V6,
        (Family::V6, AnnounceReplyTo::Udp(_)) => Family::V4,
        // It may be an HTTP announce, to which the frontend adds IPv4 peers.
        (Family::V6, _) => return Some(explanation),
    };
    let counts = partitions.peers_in(other_family, &request.key());
    let seeders = counts.seeders as usize;
    explanation.withhold(Withheld::OtherFamily, PeerCount { peers: seeders + counts.leechers as usize, seeders });
    Some(explanation)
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
