//! The members as operators see them: those that gossip knows, corrected by the roster.

use tidings_api::{ChangeId, ChangePart, Copies, CopyState, MemberCopy, MemberState, MemberStatus};
use tidings_cluster::NodeId;
use tidings_cluster::link::ConnectFailure;
use tidings_cluster::node_verifier::revoked_until;
use tidings_config::Replicate;
use tidings_tracker::metadata::Progress;
use tidings_tracker::tables::roster::Expectation;

use super::context::{ClusterView, Context};

/// Returns all members, including this node and the expected nodes that gossip has forgotten. Empty on a standalone node.
pub fn list(context: &Context) -> Vec<MemberStatus> {
    let Some(view) = &context.cluster else { return Vec::new() };
    let mut members = view.status.now.load().members.clone();
    for member in &mut members {
        member.demoted = crate::health::demotion::is_demoted(context, view, &member.id, &member.region);
    }
    for (id, expectation) in context.tables.roster.list() {
        match (members.iter_mut().find(|member| member.id == id), expectation) {
            (Some(member), Expectation::Removed) if member.state == MemberState::Down => {
                member.state = MemberState::Left
            }
            // No node has confirmed its data, or it would have struck itself off.
            (Some(member), Expectation::Running { .. }) if member.state == MemberState::Left => {
                member.state = MemberState::Down
            }
            (None, Expectation::Running { region, address, .. }) if id != context.settings.node.id => {
                members.push(forgotten(id, region, address));
            }
            _ => {}
        }
    }
    members
}

/// Says which of the other members have all that this node has of a table.
pub(crate) fn copies(context: &Context, table: &str) -> Copies {
    confirmations(context, &ChangeId::of(ChangePart::Table { name: table, stamp: u64::MAX }))
}

/// Says which of the other members have a change. This node is listed only while it lacks a part of that itself.
pub(crate) fn confirmations(context: &Context, change: &ChangeId) -> Copies {
    let mut copies = Vec::new();
    let Some(view) = &context.cluster else { return Copies { copies } };
    for member in list(context) {
        let id = NodeId::from(member.id.as_str());
        let is_its_revocation =
            |part| matches!(part, ChangePart::Revocation { node, .. } if node.eq_ignore_ascii_case(&member.id));
        let state = match view.links.link(&id) {
            _ if member.state == MemberState::Left || change.parts().any(is_its_revocation) => continue,
            _ if member.state == MemberState::Down && !may_be_running(context, view, &member) => CopyState::Down,
            None if member.state == MemberState::Down => CopyState::Behind,
            None if member.id == context.settings.node.id && !has_loaded_revocations(view, change) => CopyState::Behind,
            // This node itself, or a gateway as seen from another.
            None => continue,
            // A revoked node gets no more changes.
            Some(link) if link.is_revoked() => continue,
            Some(_) => change.parts().map(|part| copy_state(view, &id, part)).max().unwrap_or(CopyState::Confirmed),
        };
        copies.push(MemberCopy { node: member.id, state });
    }
    Copies { copies }
}

/// Whether a member that gossip lists as down may well be serving clients. A node that is starved of CPU time misses
/// heartbeats too, and a node that is not admitted still runs. A refused connection settles the question.
fn may_be_running(context: &Context, view: &ClusterView, member: &MemberStatus) -> bool {
    let id = NodeId::from(member.id.as_str());
    if view.links.link(&id).is_some_and(|link| link.connect_failure() == Some(ConnectFailure::Refused)) {
        return false;
    }
    is_rejected(context, member) || view.clocks.is_starved(&id, context.clock.uptime())
}

fn copy_state(view: &ClusterView, member: &NodeId, part: ChangePart<'_>) -> CopyState {
    match part {
        ChangePart::Table { name, stamp } => match view.tables.progress(member, name, stamp) {
            Progress::Confirmed => CopyState::Confirmed,
            Progress::Copying => CopyState::Copying,
            Progress::Behind => CopyState::Behind,
        },
        ChangePart::Revocation { node, until } => {
            // A node advertises a revocation list only once it enforces it.
            let lists = view.membership.upgrade().map(|it| it.revocation_lists_of(member)).unwrap_or_default();
            if revoked_until(&lists, &node.into()) >= until { CopyState::Confirmed } else { CopyState::Behind }
        }
    }
}

/// A command writes a revocation to the issuer's files, which its node reads up to two seconds later.
fn has_loaded_revocations(view: &ClusterView, change: &ChangeId) -> bool {
    let lists = || view.verifier.as_ref().map(|verifier| verifier.load().lists()).unwrap_or_default();
    change.parts().all(|part| match part {
        ChangePart::Table { .. } => true,
        ChangePart::Revocation { node, until } => revoked_until(&lists(), &node.into()) >= until,
    })
}

/// Whether a member counts as down only because its clock or its settings keep it out, while its gossip still arrives.
pub(crate) fn is_rejected(context: &Context, member: &MemberStatus) -> bool {
    let Some(view) = context.cluster.as_ref().filter(|_| member.state == MemberState::Down) else { return false };
    let readings = view.clocks.latest_readings(context.clock.uptime());
    let reading = readings.iter().find(|reading| reading.node.as_str() == member.id);
    // Gossip would remember a node that it had admitted within the last minute.
    reading.is_some_and(|reading| reading.exceeds_max_skew() || member.incarnation == 0)
}

/// Returns the status of a member of which only the roster knows.
pub fn forgotten(id: String, region: String, address: String) -> MemberStatus {
    MemberStatus {
        id,
        region,
        address,
        state: MemberState::Down,
        replicate: Replicate::Full,
        incarnation: 0,
        demoted: false,
        owned: 0,
        held: 0,
        lag_seconds: None,
        queued_bytes: 0,
        dropped_records: 0,
        delivered_records: 0,
        delivered_bytes: 0,
    }
}
