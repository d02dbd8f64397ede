//! The outcome of probes as metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::module::Module;
use super::round::Round;
use super::target::TargetProbe;
use tidings_common::telemetry::exposition::{Exposition, Format};
use tidings_common::telemetry::probe_metrics as metric;

/// What was found out about a target.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub passed: bool,
    pub took: Duration,
    phases: BTreeMap<&'static str, Duration>,
    reasons: BTreeSet<&'static str>,
    nodes: BTreeSet<[String; 2]>,
    /// The addresses that were probed separately, and whether each passed.
    addresses: Vec<(SocketAddr, bool)>,
    /// In seconds since the Unix epoch.
    certificate_expires: Option<u64>,
}

impl Outcome {
    /// Nothing was probed yet, so nothing has failed.
    pub fn nothing() -> Self {
        Self { passed: true, ..Self::default() }
    }

    /// What a round found out about one of its targets.
    pub fn of(probe: &TargetProbe<'_>) -> Self {
        let mut outcome = Self { passed: probe.has_passed(), ..Self::default() };
        for phase in &probe.report.phases {
            outcome.took += phase.took;
            *outcome.phases.entry(phase.name).or_default() += phase.took;
            outcome.reasons.extend(phase.failed.as_ref().map(|reason| reason.word()));
        }
        if let Some(session) = &probe.session {
            outcome.nodes = session.nodes.iter().map(|node| [node.node.clone(), node.region.clone()]).collect();
            outcome.certificate_expires = session.certificate_expires();
        }
        outcome
    }

    /// What a round found out about all its targets, and about replication between them.
    pub fn of_all(round: &Round<'_>) -> Self {
        let mut all = Self::nothing();
        round.probes.iter().for_each(|probe| all.add(Self::of(probe)));
        for pair in &round.pairs {
            match &pair.outcome {
                Ok(took) => {
                    let slowest = all.phases.entry("replication").or_default();
                    *slowest = (*slowest).max(*took);
                }
                Err(reason) => {
                    all.passed = false;
                    all.reasons.insert(reason.word());
                }
            }
        }
        all.took = round.took;
        all
    }

    /// Adds what was found at one address of a name.
    pub fn add_address(&mut self, addr: SocketAddr, other: Self) {
        self.addresses.push((addr, other.passed));
        self.add(other);
    }

    fn add(&mut self, other: Self) {
        self.passed &= other.passed;
        self.took = self.took.max(other.took);
        for (phase, took) in other.phases {
            let slowest = self.phases.entry(phase).or_default();
            *slowest = (*slowest).max(took);
        }
        self.reasons.extend(other.reasons);
        self.nodes.extend(other.nodes);
        self.certificate_expires = self.certificate_expires.into_iter().chain(other.certificate_expires).min();
    }

    /// A failure before any phase.
    pub fn failed(reason: &'static str, took: Duration) -> Self {
        Self { took, reasons: [reason].into(), ..Self::default() }
    }
}

/// The outcomes of targets, by module and target, as metrics of a vantage point.
pub fn exposition(format: Format, vantage: &str, outcomes: &BTreeMap<(Module, String), Outcome>) -> Exposition {
    let mut out = Exposition::new(format);
    let all = || {
        outcomes.iter().map(|((module, target), outcome)| {
            ([vantage.to_owned(), module.label().to_owned(), target.clone()], outcome)
        })
    };
    let flag = |flag: bool| f64::from(u8::from(flag));
    out.by_label(&metric::SUCCESS, all().map(|(labels, outcome)| (labels, flag(outcome.passed))));
    out.by_label(&metric::DURATION, all().map(|(labels, outcome)| (labels, outcome.took.as_secs_f64())));
    let phases = all().flat_map(|(labels, outcome)| {
        outcome.phases.iter().map(move |(phase, took)| (with(&labels, phase), took.as_secs_f64()))
    });
    out.by_label(&metric::PHASE_DURATION, phases);
    let reasons =
        all().flat_map(|(labels, outcome)| outcome.reasons.iter().map(move |reason| (with(&labels, reason), 1.0)));
    out.by_label(&metric::FAILURE, reasons);
    let nodes = all().flat_map(|(labels, outcome)| {
        let [vantage, module, target] = labels;
        let labels = move |node: &str, region: &str| {
            [vantage.clone(), module.clone(), target.clone(), node.to_owned(), region.to_owned()]
        };
        outcome.nodes.iter().map(move |[node, region]| (labels(node, region), 1.0))
    });
    out.by_label(&metric::NODE, nodes);
    let probed = || all().filter(|(_, outcome)| !outcome.addresses.is_empty());
    let counts = probed().flat_map(|(labels, outcome)| {
        [("ipv4", true), ("ipv6", false)].map(|(family, is_ipv4)| {
            let count = outcome.addresses.iter().filter(|(addr, _)| addr.is_ipv4() == is_ipv4).count();
            (with(&labels, family), count as f64)
        })
    });
    out.by_label(&metric::ADDRESSES, counts);
    let addresses = probed().flat_map(|(labels, outcome)| {
        outcome.addresses.iter().map(move |(addr, passed)| (with(&labels, &addr.ip().to_string()), flag(*passed)))
    });
    out.by_label(&metric::ADDRESS_SUCCESS, addresses);
    let expiries = all().filter_map(|(labels, outcome)| Some((labels, outcome.certificate_expires? as f64)));
    out.by_label(&metric::CERTIFICATE_EXPIRY, expiries);
    out
}

/// The labels of a target with a further one.
fn with([vantage, module, target]: &[String; 3], more: &str) -> [String; 4] {
    [vantage.clone(), module.clone(), target.clone(), more.to_owned()]
}
