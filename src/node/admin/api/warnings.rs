//! Derives operator warnings from the summaries of all nodes.

use tidings_api::{MemberState, NodeRow, ReportStatus, Warning, WarningKind, WorkerState};
use tidings_swarm::MAX_SKEW;

const SKEW_WARNING_SECONDS: f64 = 1.0;

/// Returns the warnings, most severe first.
pub(super) fn evaluate(nodes: &[NodeRow]) -> Vec<Warning> {
    let mut warnings: Vec<Warning> = nodes.iter().filter_map(state_warning).collect();
    warnings.extend(under_replicated(nodes));
    warnings.extend(nodes.iter().flat_map(summary_warnings));
    warnings.extend(nodes.iter().filter_map(clock_warning));
    warnings.extend(emergency(nodes));
    warnings
}

fn state_warning(node: &NodeRow) -> Option<Warning> {
    let id = &node.id;
    let (kind, message) = match (node.state, node.report_status) {
        (MemberState::Down, ReportStatus::Reported | ReportStatus::NoReport) => {
            (WarningKind::LostGossip, format!("{id} responds to RPCs, but its gossip is not arriving"))
        }
        (MemberState::Down, ReportStatus::NotResponding | ReportStatus::NotLinked) => {
            (WarningKind::NodeDown, format!("{id} is down"))
        }
        (MemberState::Unreachable, _) => {
            (WarningKind::LostGossip, format!("{id} is gossiping, but does not respond to RPCs"))
        }
        (MemberState::Up | MemberState::Leaving, ReportStatus::NotResponding) => {
            (WarningKind::NotResponding, format!("{id} is not responding"))
        }
        (
            MemberState::Up | MemberState::Leaving,
            ReportStatus::Reported | ReportStatus::NoReport | ReportStatus::NotLinked,
        ) => {
            return None;
        }
    };
    Some(Warning { kind, subject: id.clone(), message })
}

/// At most one warning per region, since all its nodes count the same partitions.
fn under_replicated(nodes: &[NodeRow]) -> Vec<Warning> {
    let mut regions: Vec<(&str, u64)> = Vec::new();
    for node in nodes {
        let missing = node.report.as_ref().map_or(0, |report| report.under_replicated);
        match regions.iter_mut().find(|(region, _)| *region == node.region) {
            Some((_, max)) => *max = missing.max(*max),
            None => regions.push((&node.region, missing)),
        }
    }
    let short = regions.into_iter().filter(|(_, missing)| *missing > 0);
    let warning = |(region, missing): (&str, u64)| Warning {
        kind: WarningKind::UnderReplicated,
        subject: region.to_owned(),
        message: format!("{region} has {missing} under-replicated partition{}", if missing == 1 { "" } else { "s" }),
    };
    short.map(warning).collect()
}

/// One warning for the whole cluster, with the longest remaining time.
fn emergency(nodes: &[NodeRow]) -> Option<Warning> {
    let left = |node: &NodeRow| node.report.as_ref().map_or(0, |report| report.emergency_seconds);
    let node = nodes.iter().max_by_key(|node| left(node)).filter(|node| left(node) > 0)?;
    let message = format!("emergency mode is active for another {} min", left(node).div_ceil(60));
    Some(Warning { kind: WarningKind::Emergency, subject: node.id.clone(), message })
}

fn summary_warnings(node: &NodeRow) -> Vec<Warning> {
    let Some(report) = &node.report else { return Vec::new() };
    let (id, load) = (&node.id, &report.load);
    let mut found = Vec::new();
    if let Some(conflict) = &report.conflict {
        found.push((WarningKind::Conflict, format!("{id}: {conflict}")));
    }
    // Only the most important one: a closed port would otherwise add a warning for every pair of nodes.
    if let Some(fault) = report.network_faults.first() {
        found.push((WarningKind::NetworkFault, format!("{id}: {fault}")));
    }
    for worker in &report.failed_workers {
        let outcome = match worker.state {
            WorkerState::Running | WorkerState::Stopped => " and was restarted",
            WorkerState::Restarting => " and is restarting",
            WorkerState::Failed => "; restart the node",
        };
        found.push((WarningKind::WorkerFailed, format!("worker {} on {id} has failed{outcome}", worker.name)));
    }
    if report.site.as_ref().is_some_and(|site| site.depreferenced) {
        found.push((
            WarningKind::SiteDepreferenced,
            format!("the site of {id} is depreferenced: traffic goes to other sites"),
        ));
    }
    if load.stale_per_second > 0.0 {
        let rate = load.stale_per_second;
        found
            .push((WarningKind::StaleResponses, format!("{id} is serving {rate:.1} announces/s from its stale cache")));
    }
    if !report.limits_reached.is_empty() {
        let limits = report.limits_reached.join(" and ");
        found.push((WarningKind::LimitReached, format!("{id} has reached its limit of {limits}")));
    }
    if load.shed_per_second > 0.0 {
        let rate = load.shed_per_second;
        found.push((WarningKind::Shedding, format!("{id} is shedding {rate:.1} requests/s: owner queues are full")));
    }
    found.into_iter().map(|(kind, message)| Warning { kind, subject: id.clone(), message }).collect()
}

/// Warns about the node whose clock is the outlier, rather than the nodes that observe the skew.
fn clock_warning(node: &NodeRow) -> Option<Warning> {
    let skew = median_skew(node)?;
    let (id, bound) = (&node.id, MAX_SKEW.as_secs());
    let side = if skew < 0.0 { "ahead of" } else { "behind" };
    let message = format!("the clock of {id} is {:.1} s {side} most other nodes; the limit is {bound} s", skew.abs());
    Some(Warning { kind: WarningKind::ClockSkew, subject: id.clone(), message })
}

/// Returns the median offset of the other nodes' clocks, if it exceeds the warning threshold.
fn median_skew(node: &NodeRow) -> Option<f64> {
    let links = &node.report.as_ref()?.links;
    let mut skews: Vec<f64> = links.iter().filter_map(|link| link.skew_seconds).collect();
    skews.sort_by(f64::total_cmp);
    let median = *skews.get(skews.len().saturating_sub(1) / 2)?;
    (median.abs() > SKEW_WARNING_SECONDS).then_some(median)
}

#[cfg(test)]
mod tests {
    use tidings_api::{LinkHealth, LinkSummary, LoadSummary, NodeSummary, SiteReport};

    use super::*;

    fn row(id: &str, state: MemberState, report_status: ReportStatus, report: NodeSummary) -> NodeRow {
        let report = (report_status == ReportStatus::Reported).then_some(report);
        NodeRow { id: id.into(), region: "eu".into(), state, report_status, latency_millis: None, report }
    }

    fn kinds(nodes: &[NodeRow]) -> Vec<(WarningKind, String)> {
        evaluate(nodes).into_iter().map(|warning| (warning.kind, warning.subject)).collect()
    }

    #[test]
    fn warns_about_depreferenced_site() {
        let site = Some(SiteReport { depreferenced: true, ..Default::default() });
        let node = row("eu-1", MemberState::Up, ReportStatus::Reported, NodeSummary { site, ..NodeSummary::default() });
        assert_eq!(kinds(&[node]), [(WarningKind::SiteDepreferenced, "eu-1".to_owned())]);
    }

    #[test]
    fn full_node_warning_names_the_limits() {
        let limits_reached = vec!["swarms".to_owned(), "peers".to_owned()];
        let full = NodeSummary { limits_reached, ..NodeSummary::default() };
        let message = "eu-1 has reached its limit of swarms and peers".to_owned();
        let expected = Warning { kind: WarningKind::LimitReached, subject: "eu-1".into(), message };
        assert_eq!(evaluate(&[row("eu-1", MemberState::Up, ReportStatus::Reported, full)]), [expected]);
    }

    #[test]
    fn healthy_cluster_has_no_warnings() {
        let nodes = ["eu-1", "eu-2"].map(|id| row(id, MemberState::Up, ReportStatus::Reported, NodeSummary::default()));
        assert_eq!(evaluate(&nodes), []);
        let starting = row("eu-3", MemberState::Up, ReportStatus::NoReport, NodeSummary::default());
        let gateway = row("eu-4", MemberState::Up, ReportStatus::NotLinked, NodeSummary::default());
        assert_eq!(evaluate(&[starting, gateway]), []);
    }

    #[test]
    fn reports_each_problem_once() {
        let loaded = LoadSummary { stale_per_second: 2.0, shed_per_second: 3.0, ..LoadSummary::default() };
        let short = NodeSummary { under_replicated: 5, load: loaded, ..NodeSummary::default() };
        let link = |skew| LinkSummary {
            lag_seconds: None,
            node: "x".into(),
            state: LinkHealth::Up,
            p50_millis: None,
            p95_millis: None,
            loss_ratio: None,
            skew_seconds: Some(skew),
        };
        let late = NodeSummary { links: [5.0, 5.1, 0.1].map(link).into(), ..NodeSummary::default() };
        let healthy = NodeSummary { links: [0.0, -5.0, 0.1].map(link).into(), ..NodeSummary::default() };
        let nodes = [
            row("a", MemberState::Down, ReportStatus::NotResponding, NodeSummary::default()),
            row("b", MemberState::Up, ReportStatus::NotResponding, NodeSummary::default()),
            row("c", MemberState::Down, ReportStatus::Reported, short.clone()),
            row("d", MemberState::Unreachable, ReportStatus::NotResponding, short),
            row("e", MemberState::Up, ReportStatus::Reported, late),
            row("f", MemberState::Up, ReportStatus::Reported, NodeSummary { emergency_seconds: 90, ..healthy }),
        ];
        let expected = [
            (WarningKind::NodeDown, "a"),
            (WarningKind::NotResponding, "b"),
            (WarningKind::LostGossip, "c"),
            (WarningKind::LostGossip, "d"),
            (WarningKind::UnderReplicated, "eu"),
            (WarningKind::StaleResponses, "c"),
            (WarningKind::Shedding, "c"),
            (WarningKind::ClockSkew, "e"),
            (WarningKind::Emergency, "f"),
        ];
        assert_eq!(kinds(&nodes), expected.map(|(kind, subject)| (kind, subject.to_owned())));
    }
}
