//! The rule that names demoted nodes, and makes one give up its clients.

use tidings_api::{MemberState, MemberStatus};
use tidings_cluster::{Demotion, Level, NodeId};

use super::kind::{Kind, Raised};
use crate::context::{ClusterView, Context};

/// Further witnesses are only counted.
const NAMED_WITNESSES: usize = 4;

pub(super) fn check(context: &Context, view: &ClusterView, raised: &mut Raised<'_>) {
    let Some(routes) = context.router.routes() else { return };
    let table = &routes.table;
    let status = view.status.now.load();
    let is_gateway = |id: &str| table.index_of(&id.into()).is_some_and(|node| table.node(node).is_gateway);
    // A node that should hold partitions, and has none, is still loading.
    let can_serve = |member: &MemberStatus| member.held > 0 || is_gateway(&member.id) && is_gateway(raised.me);
    let mut neighbours = status.members.iter().filter(|member| member.region == context.settings.node.region);
    let has_successor =
        neighbours.any(|it| it.id != raised.me && it.state == MemberState::Up && !it.demoted && can_serve(it));
    for node in table.indexes() {
        let Some(demotion) = table.demotion(node) else { continue };
        let id = &table.node(node).id;
        let condition = raised.about(Kind::Demoted, id.as_str(), cause(id, demotion));
        condition.unready = node == table.me() && demotion.level == Level::FULL && has_successor;
    }
}

fn cause(id: &NodeId, Demotion { level, witnesses, percent }: &Demotion) -> String {
    let others: Vec<&str> = witnesses.iter().filter(|witness| *witness != id).map(NodeId::as_str).collect();
    let mut names = others[..others.len().min(NAMED_WITNESSES)].join(", ");
    if others.len() > NAMED_WITNESSES {
        names += &format!(" and {} more", others.len() - NAMED_WITNESSES);
    }
    let starvation = if witnesses.contains(id) { ", and it was starved of CPU" } else { "" };
    let ownership = match 100 - 100 * u32::from(level.quarters()) / u32::from(Level::FULL.quarters()) {
        0 => "other nodes answer in its place".to_owned(),
        returned => format!("it has recovered, and {returned} % of its ownership has returned"),
    };
    format!("{id} is demoted: its replies to {names} were late for {percent} % of the time{starvation}; {ownership}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_names_witnesses_evidence_and_progress() {
        let cause = |quarters, witnesses: &[&str]| {
            let witnesses = witnesses.iter().copied().map(NodeId::from).collect();
            cause(&"c".into(), &Demotion { level: Level::new(quarters).unwrap(), witnesses, percent: 62 })
        };
        assert_eq!(
            cause(4, &["a", "c"]),
            "c is demoted: its replies to a were late for 62 % of the time, and it was starved of CPU; other nodes \
             answer in its place"
        );
        assert_eq!(
            cause(1, &["a", "b", "d", "e", "f", "g"]),
            "c is demoted: its replies to a, b, d, e and 2 more were late for 62 % of the time; it has recovered, and \
             75 % of its ownership has returned"
        );
    }
}
