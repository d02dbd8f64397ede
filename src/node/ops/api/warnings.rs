//! What an operator should look at, from the reports of all nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::row::{Answer, NodeRow};
use crate::partition::MemberState;
use tidings_swarm::MAX_SKEW;

/// Clocks that are further apart than this are worth a warning.
const SKEW_SECONDS: f64 = 1.0;

/// Something in the cluster that is not as it should be.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Warning {
    pub kind: WarningKind,
    /// The node or region that it is about.
    pub about: String,
    /// A sentence.
    pub text: String,
}

/// What a warning is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WarningKind {
    NodeDown,
    NotAnswering,
    /// Gossip and links disagree on whether a node can be reached.
    LostGossip,
    UnderReplicated,
    StaleAnswers,
    Shedding,
    ClockSkew,
    Conflict,
    Emergency,
    /// The clients of a site are sent to others.
    SiteAvoided,
    /// A node stores no new swarms or no new peers.
    Full,
}

/// The warnings of a cluster, the worst first.
pub(super) fn of(nodes: &[NodeRow]) -> Vec<Warning> {
    let mut warnings: Vec<Warning> = nodes.iter().filter_map(of_state).collect();
    warnings.extend(under_replicated(nodes));
    warnings.extend(nodes.iter().flat_map(of_report));
    warnings.extend(nodes.iter().filter_map(of_clock));
    warnings.extend(emergency(nodes));
    warnings
}

fn of_state(node: &NodeRow) -> Option<Warning> {
    let id = &node.id;
    let (kind, text) = match (node.state, node.answer) {
        (MemberState::Down, Answer::Reported | Answer::NoReport) => {
            (WarningKind::LostGossip, format!("{id} answers over its link, but its gossip does not arrive"))
        }
        (MemberState::Down, Answer::NotAnswering | Answer::NotLinked) => {
            (WarningKind::NodeDown, format!("{id} is down"))
        }
        (MemberState::Unreachable, _) => {
            (WarningKind::LostGossip, format!("{id} gossips, but its link does not answer"))
        }
        (MemberState::Up | MemberState::Leaving, Answer::NotAnswering) => {
            (WarningKind::NotAnswering, format!("{id} does not answer"))
        }
        (MemberState::Up | MemberState::Leaving, Answer::Reported | Answer::NoReport | Answer::NotLinked) => {
            return None;
        }
    };
    Some(Warning { kind, about: id.clone(), text })
}

/// One for each region: its nodes count the same partitions.
fn under_replicated(nodes: &[NodeRow]) -> Vec<Warning> {
    let mut regions: Vec<(&str, u64)> = Vec::new();
    for node in nodes {
        let missing = node.report.as_ref().map_or(0, |report| report.under_replicated);
        match regions.iter_mut().find(|(region, _)| *region == node.region) {
            Some((_, most)) => *most = missing.max(*most),
            None => regions.push((&node.region, missing)),
        }
    }
    let short = regions.into_iter().filter(|(_, missing)| *missing > 0);
    let warning = |(region, missing): (&str, u64)| Warning {
        kind: WarningKind::UnderReplicated,
        about: region.to_owned(),
        text: format!("{region} has too few copies of {missing} partitions"),
    };
    short.map(warning).collect()
}

/// One for the whole cluster, by the node with the most time left.
fn emergency(nodes: &[NodeRow]) -> Option<Warning> {
    let left = |node: &NodeRow| node.report.as_ref().map_or(0, |report| report.emergency_seconds);
    let node = nodes.iter().max_by_key(|node| left(node)).filter(|node| left(node) > 0)?;
    let text = format!("the nodes are in emergency mode for {} more minutes", left(node).div_ceil(60));
    Some(Warning { kind: WarningKind::Emergency, about: node.id.clone(), text })
}

fn of_report(node: &NodeRow) -> Vec<Warning> {
    let Some(report) = &node.report else { return Vec::new() };
    let (id, load) = (&node.id, &report.load);
    let mut found = Vec::new();
    if let Some(conflict) = &report.conflict {
        found.push((WarningKind::Conflict, format!("{id}: {conflict}")));
    }
    if report.site.as_ref().is_some_and(|site| site.avoided) {
        found.push((WarningKind::SiteAvoided, format!("the site of {id} is avoided: its clients are sent to others")));
    }
    if load.stale_per_second > 0.0 {
        let rate = load.stale_per_second;
        found.push((WarningKind::StaleAnswers, format!("{id} answers {rate:.1} announces a second from old answers")));
    }
    if !report.limits_reached.is_empty() {
        let limits = report.limits_reached.join(" and ");
        found.push((WarningKind::Full, format!("{id} is full: it stores no new {limits}")));
    }
    if load.shed_per_second > 0.0 {
        let rate = load.shed_per_second;
        found.push((WarningKind::Shedding, format!("{id} drops {rate:.1} requests a second, as its owners are busy")));
    }
    found.into_iter().map(|(kind, text)| Warning { kind, about: id.clone(), text }).collect()
}

/// Blames the node whose clock differs from most others, and not the nodes that notice it.
fn of_clock(node: &NodeRow) -> Option<Warning> {
    let seen = nodes_skew(node)?;
    let (id, bound) = (&node.id, MAX_SKEW.as_secs());
    let side = if seen < 0.0 { "ahead of" } else { "behind" };
    let text = format!("the clock of {id} is {:.1} s {side} most others; beyond {bound} s it is refused", seen.abs());
    Some(Warning { kind: WarningKind::ClockSkew, about: id.clone(), text })
}

/// The median of how far the other clocks are ahead of a node's, if that is too far.
fn nodes_skew(node: &NodeRow) -> Option<f64> {
    let links = &node.report.as_ref()?.links;
    let mut skews: Vec<f64> = links.iter().filter_map(|link| link.skew_seconds).collect();
    skews.sort_by(f64::total_cmp);
    let median = *skews.get(skews.len().saturating_sub(1) / 2)?;
    (median.abs() > SKEW_SECONDS).then_some(median)
}

#[cfg(test)]
mod tests {
    use super::super::summary::{LinkHealth, LinkSummary, LoadSummary, NodeSummary};
    use super::*;

    fn row(id: &str, state: MemberState, answer: Answer, report: NodeSummary) -> NodeRow {
        let report = (answer == Answer::Reported).then_some(report);
        NodeRow { id: id.into(), region: "eu".into(), state, answer, took_millis: None, report }
    }

    fn kinds(nodes: &[NodeRow]) -> Vec<(WarningKind, String)> {
        of(nodes).into_iter().map(|warning| (warning.kind, warning.about)).collect()
    }

    #[test]
    fn a_site_that_is_avoided_is_shown() {
        let site = Some(crate::ops::SiteReport { avoided: true, ..Default::default() });
        let node = row("eu-1", MemberState::Up, Answer::Reported, NodeSummary { site, ..NodeSummary::default() });
        assert_eq!(kinds(&[node]), [(WarningKind::SiteAvoided, "eu-1".to_owned())]);
    }

    #[test]
    fn a_node_that_is_full_is_shown_with_the_limits_that_it_has_reached() {
        let limits_reached = vec!["swarms".to_owned(), "peers".to_owned()];
        let full = NodeSummary { limits_reached, ..NodeSummary::default() };
        let text = "eu-1 is full: it stores no new swarms and peers".to_owned();
        let expected = Warning { kind: WarningKind::Full, about: "eu-1".into(), text };
        assert_eq!(of(&[row("eu-1", MemberState::Up, Answer::Reported, full)]), [expected]);
    }

    #[test]
    fn a_cluster_without_trouble_has_no_warnings() {
        let nodes = ["eu-1", "eu-2"].map(|id| row(id, MemberState::Up, Answer::Reported, NodeSummary::default()));
        assert_eq!(of(&nodes), []);
        let old = row("eu-3", MemberState::Up, Answer::NoReport, NodeSummary::default());
        let edge = row("eu-4", MemberState::Up, Answer::NotLinked, NodeSummary::default());
        assert_eq!(of(&[old, edge]), [], "an older node is no trouble, nor is one without a link");
    }

    #[test]
    fn each_trouble_is_named_once() {
        let loaded = LoadSummary { stale_per_second: 2.0, shed_per_second: 3.0, ..LoadSummary::default() };
        let short = NodeSummary { under_replicated: 5, load: loaded, ..NodeSummary::default() };
        let link = |skew| LinkSummary {
            node: "x".into(),
            state: LinkHealth::Up,
            p50_millis: None,
            p95_millis: None,
            loss: None,
            skew_seconds: Some(skew),
        };
        let late = NodeSummary { links: [5.0, 5.1, 0.1].map(link).into(), ..NodeSummary::default() };
        let well = NodeSummary { links: [0.0, -5.0, 0.1].map(link).into(), ..NodeSummary::default() };
        let nodes = [
            row("a", MemberState::Down, Answer::NotAnswering, NodeSummary::default()),
            row("b", MemberState::Up, Answer::NotAnswering, NodeSummary::default()),
            row("c", MemberState::Down, Answer::Reported, short.clone()),
            row("d", MemberState::Unreachable, Answer::NotAnswering, short),
            row("e", MemberState::Up, Answer::Reported, late),
            row("f", MemberState::Up, Answer::Reported, NodeSummary { emergency_seconds: 90, ..well }),
        ];
        let expected = [
            (WarningKind::NodeDown, "a"),
            (WarningKind::NotAnswering, "b"),
            (WarningKind::LostGossip, "c"),
            (WarningKind::LostGossip, "d"),
            (WarningKind::UnderReplicated, "eu"),
            (WarningKind::StaleAnswers, "c"),
            (WarningKind::Shedding, "c"),
            (WarningKind::ClockSkew, "e"),
            (WarningKind::Emergency, "f"),
        ];
        assert_eq!(kinds(&nodes), expected.map(|(kind, about)| (kind, about.to_owned())));
    }
}
