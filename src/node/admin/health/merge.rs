//! Combines the conditions of all nodes, and adds those that only a comparison shows.

use std::collections::BTreeMap;

use tidings_api::{Condition, LinkHealth, MemberState, NodeRow, ReportStatus, Severity};

use super::kind::{Kind, link_subject};

/// Returns the conditions of the cluster, errors first. `me` is the node that has collected the reports.
pub(in crate::admin) fn merge(me: &str, nodes: &[NodeRow]) -> Vec<Condition> {
    let mut reporters: Vec<_> = nodes.iter().filter_map(|node| Some((&node.id, node.report.as_ref()?))).collect();
    reporters.sort_by_key(|(id, _)| *id != me);
    let mut conditions = Vec::new();
    for (id, report) in reporters {
        // Only the most important fault of other nodes: a closed port would otherwise add one for every pair.
        let first_fault = report.conditions.iter().find(|condition| Kind::NetworkFault.is(condition));
        let is_shown = |it: &&Condition| id == me || !Kind::NetworkFault.is(it) || Some(*it) == first_fault;
        conditions.extend(report.conditions.iter().filter(is_shown).cloned());
    }
    let (mut conditions, disputed): (Vec<_>, Vec<_>) = conditions.into_iter().partition(|it| !is_disputed(it, nodes));
    for Condition { subject, reported_by, .. } in disputed {
        let cause = format!("{reported_by} cannot reach {subject}, although that node is running");
        conditions.push(Kind::NetworkFault.condition(&reported_by, link_subject(&reported_by, &subject), cause));
    }
    blame_links(&mut conditions);
    for node in nodes.iter().filter(|node| node.state == MemberState::Up) {
        let is_explained = conditions.iter().any(|condition| condition.subjects().any(|subject| subject == node.id));
        if node.report_status == ReportStatus::NotResponding && !is_explained {
            let cause = format!("{} did not send its report in time, so its own conditions are unknown", node.id);
            let mut condition = Kind::NodeUnreachable.condition(me, node.id.clone(), cause);
            condition.severity = Severity::Warning;
            conditions.push(condition);
        }
    }
    conditions.extend(mixed_versions(me, nodes));
    Condition::deduplicate(conditions)
}

/// If two nodes call each other slow, it is the link between them.
fn blame_links(conditions: &mut [Condition]) {
    let is_accusation =
        |condition: &Condition| Kind::SlowLink.is(condition) && condition.subject != condition.reported_by;
    let accusations = conditions.iter().filter(|condition| is_accusation(condition));
    let accusations: Vec<_> = accusations.map(|it| (it.reported_by.clone(), it.subject.clone())).collect();
    for condition in conditions.iter_mut().filter(|condition| is_accusation(condition)) {
        if accusations.iter().any(|(by, of)| *by == condition.subject && *of == condition.reported_by) {
            condition.subject = link_subject(&condition.reported_by, &condition.subject);
        }
    }
}

/// Whether a condition calls a node down or unreachable that has just been heard from, so that the network is at fault.
fn is_disputed(condition: &Condition, nodes: &[NodeRow]) -> bool {
    let vouches = |node: &NodeRow| {
        let Some(report) = &node.report else { return false };
        // A link takes a moment to notice a failure, so only a node without any such condition counts.
        let agrees = report.conditions.iter().any(|it| it.subject == condition.subject);
        let is_linked = report.links.iter().any(|link| link.node == condition.subject && link.state == LinkHealth::Up);
        node.id == condition.subject || is_linked && !agrees
    };
    (Kind::NodeDown.is(condition) || Kind::NodeUnreachable.is(condition)) && nodes.iter().any(vouches)
}

fn mixed_versions(me: &str, nodes: &[NodeRow]) -> Option<Condition> {
    let mut versions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        if let Some(report) = &node.report {
            versions.entry(&report.version).or_default().push(&node.id);
        }
    }
    let list: Vec<_> = versions.iter().map(|(version, nodes)| format!("{version} on {}", nodes.join(", "))).collect();
    let cause = format!("the nodes run different versions: {}", list.join("; "));
    (list.len() > 1).then(|| Kind::MixedVersions.condition(me, "cluster".into(), cause))
}

#[cfg(test)]
mod tests {
    use tidings_api::NodeSummary;

    use super::*;

    fn node(id: &str, raised: Option<&[(Kind, &str)]>) -> NodeRow {
        let condition = |(kind, subject): &(Kind, &str)| kind.condition(id, (*subject).into(), String::new());
        NodeRow {
            id: id.into(),
            region: "eu".into(),
            state: MemberState::Up,
            report_status: if raised.is_some() { ReportStatus::Reported } else { ReportStatus::NotResponding },
            latency_millis: None,
            report: raised
                .map(|it| NodeSummary { conditions: it.iter().map(condition).collect(), ..Default::default() }),
        }
    }

    fn merged(nodes: &[NodeRow]) -> Vec<String> {
        merge("a", nodes).iter().map(|it| format!("{} {} by {}", it.name, it.subject, it.reported_by)).collect()
    }

    #[test]
    fn each_problem_is_listed_once() {
        let down = [(Kind::SlowLink, "b"), (Kind::NodeDown, "c")];
        let nodes = [node("a", Some(&down)), node("b", Some(&down)), node("c", None)];
        assert_eq!(merged(&nodes), ["node_down c by a", "slow_link b by b"]);
    }

    #[test]
    fn running_node_is_not_blamed_for_a_cut() {
        let nodes = [node("a", Some(&[])), node("b", Some(&[(Kind::NodeDown, "c")])), node("c", Some(&[]))];
        assert_eq!(merged(&nodes), ["network_fault b/c by b"]);
    }

    #[test]
    fn mutual_accusation_names_the_link() {
        let nodes = [node("a", Some(&[(Kind::SlowLink, "b")])), node("b", Some(&[(Kind::SlowLink, "a")]))];
        assert_eq!(merged(&nodes), ["slow_link a/b by a"]);
    }

    #[test]
    fn missing_report_and_other_version_are_noticed() {
        let mut nodes = [node("a", Some(&[])), node("b", None), node("c", Some(&[]))];
        nodes[2].report.as_mut().unwrap().version = "2.0.0".into();
        assert_eq!(merged(&nodes), ["node_unreachable b by a", "mixed_versions cluster by a"]);
    }
}
