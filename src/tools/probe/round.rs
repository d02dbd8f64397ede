//! A probe round: check each target, check replication, stop all announced peers, then measure loss.

use std::time::Duration;

use futures_util::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use tidings_common::clock::{Clock, Uptime};
use tidings_protocol::client::AnnounceParams;
use tidings_protocol::health_check;
use tidings_protocol::udp::TransactionId;
use tokio_util::sync::CancellationToken;

use crate::expect::Expected;
use crate::identity::{Identities, Trace, identities};
use crate::replication::{self, Pair};
use crate::session::Reply;
use crate::spec::Spec;
use crate::target::{Report, TargetProbe};

/// One probe of all targets, and its results.
pub struct Round<'a> {
    spec: &'a Spec,
    clock: &'a dyn Clock,
    start: Uptime,
    /// Start time, in Unix milliseconds.
    pub(crate) at_millis: u64,
    pub(crate) elapsed: Duration,
    pub(crate) trace: Option<Trace>,
    /// One for each address, in the order of `spec.targets`.
    pub(crate) probes: Vec<TargetProbe<'a>>,
    pub(crate) pairs: Vec<Pair>,
}

impl<'a> Round<'a> {
    /// Runs a round with fresh swarms. Returns `None` if cancelled; announced peers are stopped either way.
    pub async fn execute(
        spec: &'a Spec,
        clock: &'a dyn Clock,
        random: &mut StdRng,
        cancel: &CancellationToken,
    ) -> Option<Self> {
        let mut round = cancel.run_until_cancelled(Self::resolve(spec, clock, random)).await?;
        let completed = cancel.run_until_cancelled(round.run()).await.is_some();
        round.stop(!completed).await;
        cancel.run_until_cancelled(round.measure_loss()).await?;
        completed.then_some(round)
    }

    /// Begins a round by resolving the targets.
    pub(crate) async fn resolve(spec: &'a Spec, clock: &'a dyn Clock, random: &mut StdRng) -> Self {
        let now = clock.now();
        let mut addresses = Vec::new();
        let resolved = join_all(spec.targets.iter().map(|url| Report::for_each_address(url, spec, clock))).await;
        for (url, reports) in spec.targets.iter().zip(resolved) {
            addresses.extend(reports.into_iter().map(|report| (url, report)));
        }
        let trace = spec.trace.then(|| Trace::new(random));
        let mut identities = identities(addresses.len(), random);
        if spec.health_check {
            for identities in identities.iter_mut() {
                identities.seeder.info_hash = health_check::info_hash(random.random());
            }
        }
        let probes = addresses.into_iter().zip(identities).map(|((url, report), identities)| TargetProbe {
            url,
            identities,
            session: None,
            report,
            first_id: TransactionId(random.random()),
        });
        let probes = probes.collect();
        let start = now.uptime;
        let at_millis = now.wall_millis;
        Self { spec, clock, start, at_millis, elapsed: Duration::ZERO, trace, probes, pairs: Vec::new() }
    }

    /// Runs all phases except `stopped`. Cancel safe, provided that [`Round::stop`] follows.
    pub(crate) async fn run(&mut self) {
        let spec = self.spec;
        let clock = self.clock;
        let trace = self.trace.as_ref();
        join_all(self.probes.iter_mut().map(|probe| probe.check(spec, clock, trace))).await;
        if !spec.independent {
            self.pairs = replication::replicate(spec, clock, &mut self.probes).await;
        }
    }

    /// Announces `stopped` for every peer that may have been announced. `quick` uses the `slow` limit as the timeout.
    pub(crate) async fn stop(&mut self, quick: bool) {
        let peers = |it: &Identities| [it.seeder, it.leecher, it.source, it.observer];
        let ports: Vec<u16> =
            self.probes.iter().flat_map(|probe| peers(&probe.identities)).map(|params| params.port).collect();
        let (max_seeders, max_leechers) =
            if self.spec.health_check { (u32::MAX, u32::MAX) } else { (1, self.probes.len() as u32) };
        let clock = self.clock;
        let allow_stale = self.spec.allow_stale;
        let validate = |params: &AnnounceParams, reply: &Reply| {
            let seeders = 0..=max_seeders;
            let leechers = 0..=max_leechers;
            let allowed = ports.clone();
            let expected = Expected { own_port: params.port, required: None, allowed, seeders, leechers, allow_stale };
            expected.validate(reply).map(|_| ())
        };
        let stops = self.probes.iter_mut().filter_map(|TargetProbe { session, report, .. }| {
            let session = session.as_mut().filter(|session| session.has_live_peers())?;
            if quick {
                session.shorten_timeout();
            }
            Some(async move {
                report.phase(clock, "stopped", session.stop_all(validate)).await;
                report.count_retransmissions(session);
            })
        });
        join_all(stops).await;
        self.elapsed = self.clock.uptime().duration_since(self.start);
    }

    /// Follows [`Round::stop`], so that the samples do not count towards the duration of the round.
    pub(crate) async fn measure_loss(&mut self) {
        if !self.spec.skip_loss {
            join_all(self.probes.iter_mut().map(|probe| probe.measure_loss(self.spec.limits.slow))).await;
        }
    }
}
