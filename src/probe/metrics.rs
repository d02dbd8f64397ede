//! Probe results as Prometheus metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use tidings_telemetry::exposition::{Exposition, Format};
use tidings_telemetry::probe_metrics as metric;

use crate::exporter::Module;
use crate::loss::Loss;
use crate::round::Round;
use crate::target::TargetProbe;

/// Result of probing one target, or an aggregate of several.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProbeResult {
    pub passed: bool,
    pub elapsed: Duration,
    phases: BTreeMap<&'static str, Duration>,
    reasons: BTreeSet<&'static str>,
    nodes: BTreeSet<[String; 2]>,
    retransmissions: u32,
    /// Of the target with the most loss; `None` unless it was measured.
    loss: Option<Loss>,
    /// Per-address success, for the `dns` module.
    addresses: Vec<(SocketAddr, bool)>,
    /// Unix time in seconds.
    certificate_expires: Option<u64>,
    /// In seconds.
    certificate_lifetime: Option<u64>,
}

impl ProbeResult {
    /// A passing result to aggregate others into.
    pub(crate) fn empty() -> Self {
        Self { passed: true, ..Self::default() }
    }

    pub(crate) fn from_probe(probe: &TargetProbe<'_>) -> Self {
        let mut outcome = Self { passed: probe.has_passed(), ..Self::default() };
        for phase in &probe.report.phases {
            outcome.elapsed += phase.elapsed;
            *outcome.phases.entry(phase.name).or_default() += phase.elapsed;
        }
        outcome.reasons.extend(probe.report.failures().map(|(_, reason)| reason.into_str()));
        outcome.retransmissions = probe.report.retransmissions();
        outcome.loss = probe.report.loss;
        if let Some(session) = &probe.session {
            outcome.nodes = session.nodes.iter().map(|node| [node.node.clone(), node.region.clone()]).collect();
            outcome.certificate_expires = session.certificate_expires();
            outcome.certificate_lifetime = session.certificate_lifetime();
        }
        outcome
    }

    /// Aggregates all targets of a round and the replication between them.
    pub(crate) fn from_round(round: &Round<'_>) -> Self {
        let mut all = Self::empty();
        for probe in round.probes.iter() {
            all.add(Self::from_probe(probe));
        }
        for pair in &round.pairs {
            match &pair.outcome {
                Ok(elapsed) => {
                    let slowest = all.phases.entry("replication").or_default();
                    *slowest = (*slowest).max(*elapsed);
                }
                Err(reason) => {
                    all.passed = false;
                    all.reasons.insert(reason.into_str());
                }
            }
        }
        all.elapsed = round.elapsed;
        all
    }

    /// Merges the result for one resolved address.
    pub(crate) fn add_address(&mut self, addr: SocketAddr, other: Self) {
        self.addresses.push((addr, other.passed));
        self.add(other);
    }

    fn add(&mut self, other: Self) {
        self.passed &= other.passed;
        self.elapsed = self.elapsed.max(other.elapsed);
        for (phase, elapsed) in other.phases {
            let slowest = self.phases.entry(phase).or_default();
            *slowest = (*slowest).max(elapsed);
        }
        self.reasons.extend(other.reasons);
        self.nodes.extend(other.nodes);
        self.retransmissions += other.retransmissions;
        self.loss = self.loss.into_iter().chain(other.loss).max_by_key(|loss| loss.lost);
        self.certificate_expires = self.certificate_expires.into_iter().chain(other.certificate_expires).min();
        self.certificate_lifetime = self.certificate_lifetime.max(other.certificate_lifetime);
    }

    /// A failure before the first phase.
    pub(crate) fn failed(reason: &'static str, elapsed: Duration) -> Self {
        Self { elapsed, reasons: [reason].into(), ..Self::default() }
    }
}

/// Encodes results keyed by module and target.
pub(crate) fn exposition(
    format: Format,
    vantage: &str,
    outcomes: &BTreeMap<(Module, String), ProbeResult>,
) -> Exposition {
    let mut out = Exposition::new(format);
    let all = || {
        outcomes.iter().map(|((module, target), outcome)| {
            ([vantage.to_owned(), module.label().to_owned(), target.clone()], outcome)
        })
    };
    let flag = |flag: bool| f64::from(u8::from(flag));
    out.by_label(&metric::SUCCESS, all().map(|(labels, outcome)| (labels, flag(outcome.passed))));
    out.by_label(&metric::DURATION, all().map(|(labels, outcome)| (labels, outcome.elapsed.as_secs_f64())));
    let phases = all().flat_map(|(labels, outcome)| {
        outcome.phases.iter().map(move |(phase, elapsed)| (with(&labels, phase), elapsed.as_secs_f64()))
    });
    out.by_label(&metric::PHASE_DURATION, phases);
    let reasons =
        all().flat_map(|(labels, outcome)| outcome.reasons.iter().map(move |reason| (with(&labels, reason), 1.0)));
    out.by_label(&metric::FAILURE, reasons);
    out.by_label(&metric::RETRANSMISSIONS, all().map(|(labels, outcome)| (labels, f64::from(outcome.retransmissions))));
    out.by_label(&metric::LOSS, all().filter_map(|(labels, outcome)| Some((labels, outcome.loss?.ratio()))));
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
    let lifetimes = all().filter_map(|(labels, outcome)| Some((labels, outcome.certificate_lifetime? as f64)));
    out.by_label(&metric::CERTIFICATE_LIFETIME, lifetimes);
    out
}

fn with([vantage, module, target]: &[String; 3], extra: &str) -> [String; 4] {
    [vantage.clone(), module.clone(), target.clone(), extra.to_owned()]
}
