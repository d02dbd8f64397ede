//! The members as operators see them: those that gossip knows, corrected by the roster.

use tidings_api::{Copies, CopyState, MemberCopy, MemberState, MemberStatus};
use tidings_config::Replicate;
use tidings_tracker::metadata::Progress;
use tidings_tracker::tables::roster::Expectation;

use super::context::Context;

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

/// Compares the other members' copies of a table with this node's.
pub(crate) fn copies(context: &Context, table: &str) -> Copies {
    let mut copies = Vec::new();
    let Some(view) = &context.cluster else { return Copies { copies } };
    for member in list(context) {
        let id = member.id.as_str().into();
        let state = match (view.links.link(&id), view.tables.progress(&id, table)) {
            _ if member.state == MemberState::Left => continue,
            _ if member.state == MemberState::Down => CopyState::Down,
            // This node itself, or a gateway as seen from another.
            (None, _) => continue,
            (_, Progress::Equal) => CopyState::Confirmed,
            (_, Progress::Copying) => CopyState::Copying,
            (_, Progress::Behind) => CopyState::Behind,
        };
        copies.push(MemberCopy { node: member.id, state });
    }
    Copies { copies }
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
