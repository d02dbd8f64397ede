//! Decides which conditions are effects of another one.
//!
//! A condition can explain one of a later [`Stage`] that concerns the same node. Nothing is hidden: an effect stays in
//! the list, and points at the first cause of its chain.

use std::cmp::Reverse;

use tidings_api::{Condition, NodeRow, ReportStatus, Severity};
use tidings_telemetry::outcome::Reason;

use super::kind::{Kind, Stage};
use crate::setup::CONNECTION_ID_KEYS;

/// Links effects to their causes, and returns each cause followed by its effects. `conditions` has no duplicates.
pub(super) fn explain(conditions: Vec<Condition>, nodes: &[NodeRow]) -> Vec<Condition> {
    let mut entries: Vec<Entry> = conditions.into_iter().map(Entry::new).collect();
    entries.sort_by_key(|entry| (entry.stage, entry.condition.severity, entry.is_link(), entry.kind));
    // For each entry, the index of the first cause of its chain, which may be its own.
    let mut roots: Vec<usize> = Vec::new();
    for (index, effect) in entries.iter().enumerate() {
        let severity = |cause: usize| entries[roots[cause]].condition.severity;
        let causes = (0..index).filter(|at| {
            let cause = &entries[*at];
            let is_plausible = cause.can_lead_to(effect)
                && cause.concerns(effect, nodes)
                && cause.is_grave_enough(severity(*at), effect, &entries, nodes)
                && !cause.is_harmless_elsewhere(&entries);
            is_plausible || cause.invalidates_connection_ids(effect)
        });
        let nearest = causes.min_by_key(|at| (severity(*at), Reverse(entries[*at].stage)));
        roots.push(nearest.map_or(index, |cause| roots[cause]));
    }
    for (effect, root) in roots.into_iter().enumerate().filter(|(effect, root)| effect != root) {
        entries[effect].condition.caused_by = Some(entries[root].condition.id());
        if entries[root].is_configuration() && entries[effect].is_harm() && entries[effect].is_telling(&entries, nodes)
        {
            entries[root].condition.severity = Severity::Error;
        }
    }
    Condition::in_causal_order(&entries.into_iter().map(|entry| entry.condition).collect::<Vec<_>>())
}

struct Entry {
    condition: Condition,
    /// `None` if only a newer version knows the kind.
    kind: Option<Kind>,
    stage: Stage,
}

impl Entry {
    fn new(condition: Condition) -> Self {
        Self { kind: Kind::of(&condition), stage: Stage::of(&condition), condition }
    }

    fn is_link(&self) -> bool {
        self.condition.subjects().count() > 1
    }

    fn is_configuration(&self) -> bool {
        matches!(self.stage, Stage::Setup | Stage::Drift)
    }

    /// Whether clients go without service.
    fn is_harm(&self) -> bool {
        self.stage == Stage::Clients
            && (self.condition.severity == Severity::Error || self.kind == Some(Kind::ClientsAffected))
    }

    /// Whether this effect on clients points at its node: it is an error, or the other nodes report none like it.
    fn is_telling(&self, all: &[Self], nodes: &[NodeRow]) -> bool {
        let subject = &self.condition.subject;
        let has_reference =
            nodes.iter().any(|node| node.id != *subject && node.report_status == ReportStatus::Reported);
        let is_shared = all.iter().any(|other| other.kind == self.kind && other.condition.subject != *subject);
        self.condition.severity == Severity::Error || has_reference && !is_shared
    }

    /// Whether this is a differing connection ID key and `effect` its result. Clients take their IDs from node to node,
    /// so that shows on any of them.
    ///
    /// Conditions arrive from other nodes, and only their text has the item that differs and the reason.
    fn invalidates_connection_ids(&self, effect: &Self) -> bool {
        self.kind == Some(Kind::ConfigDrift)
            && self.condition.cause.contains(CONNECTION_ID_KEYS)
            && effect.kind == Some(Kind::ClientsAffected)
            && effect.condition.cause.contains(Reason::BadConnectionId.label())
    }

    /// Whether a fault of this stage can have such an effect at all.
    fn can_lead_to(&self, effect: &Self) -> bool {
        match effect.stage {
            Stage::Host | Stage::Component | Stage::Setup | Stage::Unrelated => false,
            Stage::Drift => self.stage == Stage::Setup,
            // One cut shows on many links.
            Stage::Network => self.stage <= Stage::Network,
            Stage::Clients => self.stage < Stage::Clients && (self.is_configuration() || !self.is_link()),
            Stage::Admission | Stage::Latency | Stage::Liveness | Stage::Data | Stage::Copies | Stage::Requests => {
                self.stage < effect.stage && !self.is_configuration()
            }
        }
    }

    /// Whether `effect` is about the same node or region, is what that node sees while cut off, or is about its copies.
    fn concerns(&self, effect: &Self, nodes: &[NodeRow]) -> bool {
        let cause = &self.condition;
        let is_in_lost_region = |node: &str| {
            self.kind == Some(Kind::NetworkFault) && nodes.iter().any(|it| it.id == node && it.region == cause.subject)
        };
        let is_involved = |node: &str| cause.subjects().any(|subject| subject == node) || is_in_lost_region(node);
        if effect.condition.subjects().any(is_involved) {
            return true;
        }
        let is_cut_off = cause.unready && self.stage <= Stage::Network;
        if is_cut_off && cause.subject == effect.condition.reported_by {
            return true;
        }
        let loses_holder = matches!(self.stage, Stage::Admission | Stage::Network | Stage::Liveness)
            || self.kind == Some(Kind::CpuStarved);
        let mut region = nodes.iter().filter(|node| node.region == effect.condition.subject).peekable();
        let is_in_scope = region.peek().is_none() || region.any(|node| is_involved(&node.id));
        effect.stage == Stage::Copies && loses_holder && is_in_scope
    }

    /// A warning explains no error, except that a node's configuration explains harm to its clients. `severity` is
    /// that of the first cause of this entry's chain.
    fn is_grave_enough(&self, severity: Severity, effect: &Self, all: &[Self], nodes: &[NodeRow]) -> bool {
        // As warnings, these only give advice, predict a fault, or recall one.
        let is_latent = self.kind == Some(Kind::StartupWarning)
            || matches!(self.stage, Stage::Host | Stage::Component) && self.kind != Some(Kind::CpuStarved);
        match severity {
            Severity::Error => true,
            Severity::Warning if is_latent => false,
            Severity::Warning if self.is_configuration() && effect.stage == Stage::Clients => {
                effect.is_telling(all, nodes)
            }
            Severity::Warning => effect.condition.severity == Severity::Warning,
        }
    }

    /// Whether another node has the same flaw in its configuration, and serves its clients well.
    fn is_harmless_elsewhere(&self, all: &[Self]) -> bool {
        let is_harmed = |node: &str| all.iter().any(|other| other.is_harm() && other.condition.subject == node);
        let is_twin = |other: &&Self| {
            other.kind == self.kind
                && other.condition.subject != self.condition.subject
                && other.condition.wording() == self.condition.wording()
        };
        self.is_configuration() && all.iter().filter(is_twin).any(|twin| !is_harmed(&twin.condition.subject))
    }
}

#[cfg(test)]
mod tests {
    use tidings_api::Severity::{Error, Warning};
    use tidings_api::{MemberState, ReportStatus};

    use super::*;

    fn raised(kind: Kind, severity: Severity, subject: &str) -> Condition {
        Condition { severity, ..kind.condition("eu-1", subject.into(), format!("{subject} has a fault")) }
    }

    /// Returns a line for each group: its severity, its cause and its effects.
    fn groups<const N: usize>(conditions: [Condition; N]) -> Vec<String> {
        let nodes = ["eu-1", "eu-2", "eu-3", "us-1", "us-2"].map(|id| NodeRow {
            id: id.into(),
            region: id[..2].into(),
            state: MemberState::Up,
            report_status: ReportStatus::Reported,
            latency_millis: None,
            report: None,
        });
        let mut lines: Vec<String> = Vec::new();
        for Condition { name, subject, severity, caused_by, .. } in explain(conditions.into(), &nodes) {
            match caused_by {
                Some(_) => *lines.last_mut().unwrap() += &format!(", {name} {subject}"),
                None => lines.push(format!("{}: {name} {subject}", severity.as_str())),
            }
        }
        lines
    }

    #[test]
    fn chain_of_effects_points_at_its_first_cause() {
        let found = groups([
            raised(Kind::SingleCopy, Error, "cluster"),
            raised(Kind::NetworkFault, Error, "eu-1/eu-3"),
            raised(Kind::Conflict, Error, "eu-3"),
            raised(Kind::ClockSkew, Error, "eu-3"),
        ]);
        assert_eq!(found, ["error: clock_skew eu-3, conflict eu-3, network_fault eu-1/eu-3, single_copy cluster"]);
    }

    #[test]
    fn excluded_node_does_not_blame_the_others() {
        let found = groups([
            raised(Kind::NodeDown, Error, "eu-2"),
            raised(Kind::NodeDown, Error, "eu-3"),
            Condition { unready: true, ..raised(Kind::Conflict, Error, "eu-1") },
        ]);
        assert_eq!(found, ["error: conflict eu-1, node_down eu-2, node_down eu-3"]);
    }

    #[test]
    fn independent_faults_stay_apart() {
        let found = groups([
            raised(Kind::ClockSkew, Error, "eu-2"),
            raised(Kind::DiskFailing, Error, "eu-2"),
            raised(Kind::RequestsFailing, Error, "eu-2"),
            raised(Kind::NodeDown, Error, "eu-3"),
            raised(Kind::NodeDown, Error, "us-1"),
            raised(Kind::UnderReplicated, Error, "us"),
        ]);
        let expected = [
            "error: clock_skew eu-2",
            "error: node_down eu-3",
            "error: node_down us-1, under_replicated us",
            "error: disk_failing eu-2, requests_failing eu-2",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn cut_between_regions_is_one_fault() {
        let links = ["eu-1/us-1", "eu-1/us-2", "eu-2/us-1", "eu-2/us-2"];
        assert_eq!(groups(links.map(|link| raised(Kind::NetworkFault, Error, link))).len(), 1);
        assert_eq!(groups([links[0], links[3]].map(|link| raised(Kind::NetworkFault, Error, link))).len(), 2);
    }

    #[test]
    fn unreachable_region_explains_its_nodes() {
        let found = groups([
            raised(Kind::NodeDown, Error, "eu-3"),
            raised(Kind::NodeDown, Error, "us-1"),
            raised(Kind::NodeDown, Error, "us-2"),
            raised(Kind::NetworkFault, Error, "us"),
        ]);
        assert_eq!(found, ["error: network_fault us, node_down us-1, node_down us-2", "error: node_down eu-3"]);
    }

    #[test]
    fn warning_explains_no_error() {
        let found = groups([
            raised(Kind::ClockSkew, Warning, "eu-2"),
            raised(Kind::Demoted, Warning, "eu-2"),
            raised(Kind::CpuStarved, Warning, "eu-2"),
            raised(Kind::RequestsFailing, Error, "eu-2"),
        ]);
        let expected =
            ["error: requests_failing eu-2", "warning: clock_skew eu-2", "warning: cpu_starved eu-2, demoted eu-2"];
        assert_eq!(found, expected);
    }

    fn warning(name: &str, subject: &str) -> Condition {
        Condition { name: name.into(), ..raised(Kind::TraceExport, Warning, subject) }
    }

    #[test]
    fn configuration_that_harms_clients_is_an_error() {
        let found = groups([
            warning("clients_affected", "eu-2"),
            warning("config_drift", "eu-2"),
            warning("reload_pending", "eu-2"),
            raised(Kind::RequestsFailing, Error, "eu-3"),
            warning("config_drift", "eu-1"),
        ]);
        let expected = [
            "error: reload_pending eu-2, config_drift eu-2, clients_affected eu-2",
            "error: requests_failing eu-3",
            "warning: config_drift eu-1",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn warning_that_an_unaffected_node_shares_explains_nothing() {
        let found = groups([
            warning("reload_pending", "eu-1"),
            warning("reload_pending", "eu-2"),
            warning("clients_affected", "eu-2"),
        ]);
        let expected =
            ["warning: reload_pending eu-1", "warning: reload_pending eu-2", "warning: clients_affected eu-2"];
        assert_eq!(found, expected);
    }

    #[test]
    fn advice_explains_nothing() {
        let found = groups([warning("startup_warning", "eu-2"), raised(Kind::ClientsAffected, Error, "eu-2")]);
        assert_eq!(found, ["error: clients_affected eu-2", "warning: startup_warning eu-2"]);
        let found = groups([raised(Kind::StartupWarning, Error, "eu-2"), warning("clients_affected", "eu-2")]);
        assert_eq!(found, ["error: startup_warning eu-2, clients_affected eu-2"]);
    }

    #[test]
    fn difference_does_not_explain_a_warning_that_other_nodes_have_too() {
        let with = |severity| {
            groups([
                warning("config_drift", "eu-2"),
                warning("clients_affected", "eu-1"),
                raised(Kind::ClientsAffected, severity, "eu-2"),
            ])
        };
        let apart = ["warning: config_drift eu-2", "warning: clients_affected eu-1", "warning: clients_affected eu-2"];
        assert_eq!(with(Warning), apart);
        assert_eq!(with(Error), ["error: config_drift eu-2, clients_affected eu-2", "warning: clients_affected eu-1"]);
    }

    #[test]
    fn differing_key_explains_bad_connection_ids_on_all_nodes() {
        let saying = |name, subject, cause: &str| Condition { cause: cause.into(), ..warning(name, subject) };
        let found = groups([
            warning("reload_pending", "eu-2"),
            saying("config_drift", "eu-2", CONNECTION_ID_KEYS),
            saying("clients_affected", "eu-1", "bad_connection_id"),
            saying("clients_affected", "eu-2", "bad_connection_id"),
            saying("clients_affected", "us-1", "denied_torrent"),
        ]);
        let expected = [
            "warning: reload_pending eu-2, config_drift eu-2, clients_affected eu-1, clients_affected eu-2",
            "warning: clients_affected us-1",
        ];
        assert_eq!(found, expected);
    }
}
