//! Probe results as Prometheus metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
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
    /// Whether a target has refused the probe, because it serves only known torrents.
    pub is_closed: bool,
    pub elapsed: Duration,
    phases: BTreeMap<&'static str, Duration>,
    reasons: BTreeSet<&'static str>,
    nodes: BTreeSet<[String; 2]>,
    retransmissions: u32,
    /// Of the target with the most loss; `None` unless it was measured.
    loss: Option<Loss>,
    /// Whether each probed address has passed.
    addresses: BTreeMap<IpAddr, bool>,
    /// The addresses to which this machine has no route.
    untried: BTreeSet<IpAddr>,
    /// Unix time in seconds.
    certificate_expires: Option<u64>,
    /// In seconds.
    certificate_lifetime: Option<u64>,
}

impl ProbeResult {
    /// Aggregates probes: it passes if all do, and has the worst of each figure.
    pub(crate) fn from_probes(probes: &[TargetProbe<'_>]) -> Self {
        let mut all = Self { passed: true, ..Self::default() };
        for probe in probes {
            all.add(probe);
        }
        all
    }

    /// Aggregates all targets of a round and the replication between them.
    pub(crate) fn from_round(round: &Round<'_>) -> Self {
        let mut all = Self::from_probes(&round.probes);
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

    fn add(&mut self, probe: &TargetProbe<'_>) {
        let report = &probe.report;
        self.passed &= probe.has_passed();
        self.is_closed |= report.failures().any(|(_, error)| error.shows_closed_tracker());
        self.elapsed = self.elapsed.max(report.phases.iter().map(|phase| phase.elapsed).sum());
        for phase in &report.phases {
            let slowest = self.phases.entry(phase.name).or_default();
            *slowest = (*slowest).max(phase.elapsed);
        }
        self.reasons.extend(report.failures().map(|(_, reason)| reason.into_str()));
        self.retransmissions += report.retransmissions();
        self.loss = self.loss.into_iter().chain(report.loss).max_by_key(|loss| loss.lost);
        if let Some(addr) = report.addr {
            *self.addresses.entry(addr.ip()).or_insert(true) &= probe.has_passed();
        }
        self.untried.extend(&report.untried);
        if let Some(session) = &probe.session {
            self.nodes.extend(session.nodes.iter().map(|node| [node.node.clone(), node.region.clone()]));
            self.certificate_expires = self.certificate_expires.into_iter().chain(session.certificate_expires()).min();
            self.certificate_lifetime = self.certificate_lifetime.max(session.certificate_lifetime());
        }
    }
}

/// Encodes results keyed by module and target.
pub(crate) fn exposition(
    format: Format,
    vantage: &str,
    outcomes: &BTreeMap<(Module, String), ProbeResult>,
) -> Exposition {
    let mut out = Exposition::new(format);
    let all = || outcomes.iter().map(|((module, target), outcome)| ([vantage, module.into_str(), target], outcome));
    let flag = |flag: bool| f64::from(u8::from(flag));
    out.by_label(&metric::SUCCESS, all().map(|(labels, outcome)| (labels, flag(outcome.passed))));
    out.by_label(&metric::DURATION, all().map(|(labels, outcome)| (labels, outcome.elapsed.as_secs_f64())));
    let phases = all().flat_map(|(labels, outcome)| {
        outcome.phases.iter().map(move |(phase, elapsed)| (with(labels, phase), elapsed.as_secs_f64()))
    });
    out.by_label(&metric::PHASE_DURATION, phases);
    let reasons =
        all().flat_map(|(labels, outcome)| outcome.reasons.iter().map(move |reason| (with(labels, reason), 1.0)));
    out.by_label(&metric::FAILURE, reasons);
    out.by_label(&metric::RETRANSMISSIONS, all().map(|(labels, outcome)| (labels, f64::from(outcome.retransmissions))));
    out.by_label(&metric::LOSS, all().filter_map(|(labels, outcome)| Some((labels, outcome.loss?.ratio()))));
    let nodes = all().flat_map(|([vantage, module, target], outcome)| {
        outcome.nodes.iter().map(move |[node, region]| ([vantage, module, target, node, region], 1.0))
    });
    out.by_label(&metric::NODE, nodes);
    let probed = || all().filter(|(_, outcome)| !outcome.addresses.is_empty());
    let counts = probed().flat_map(|(labels, outcome)| {
        [("ipv4", true), ("ipv6", false)].map(|(family, is_ipv4)| {
            let count = outcome.addresses.keys().filter(|ip| ip.is_ipv4() == is_ipv4).count();
            (with(labels, family), count as f64)
        })
    });
    out.by_label(&metric::ADDRESSES, counts);
    let addresses = probed().flat_map(|(labels, outcome)| {
        outcome.addresses.iter().map(move |(ip, passed)| (with(labels, &ip.to_string()), flag(*passed)))
    });
    out.by_label(&metric::ADDRESS_SUCCESS, addresses);
    let untried = probed()
        .flat_map(|(labels, outcome)| outcome.untried.iter().map(move |ip| (with(labels, &ip.to_string()), 1.0)));
    out.by_label(&metric::ADDRESS_UNTRIED, untried);
    let expiries = all().filter_map(|(labels, outcome)| Some((labels, outcome.certificate_expires? as f64)));
    out.by_label(&metric::CERTIFICATE_EXPIRY, expiries);
    let lifetimes = all().filter_map(|(labels, outcome)| Some((labels, outcome.certificate_lifetime? as f64)));
    out.by_label(&metric::CERTIFICATE_LIFETIME, lifetimes);
    out
}

fn with([vantage, module, target]: [&str; 3], extra: &str) -> [String; 4] {
    [vantage, module, target, extra].map(str::to_owned)
}
