//! What a node reports about itself, in its own API and to other nodes of its cluster.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::clients::{ClientProgram, ClientsReport};
use super::plays::SiteReport;
use crate::ops::context::{ClusterView, Context};
use crate::ops::metrics;
use crate::partition::{MemberState, Transfer};
use tidings_cluster::link::{LinkState, LinkStatus};
use tidings_common::slo;
use tidings_common::telemetry::process;

/// The most links in a report. A larger cluster shows only some of them.
const LINKS: usize = 1024;

/// A node in brief. Fields that an older node does not send are zero, empty or null.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(default)]
pub struct NodeSummary {
    pub version: String,
    pub uptime_seconds: u64,
    /// It is handing its partitions over, and will then stop.
    pub leaving: bool,
    pub load: LoadSummary,
    /// How it has kept each objective over the last ten minutes.
    pub objectives: Vec<ObjectiveSummary>,
    /// Both families, as of the last tick of the owners.
    pub swarms: u64,
    /// Both families, without those that have stopped.
    pub peers: u64,
    /// Those of them that have everything.
    pub seeders: u64,
    /// Limits that it has reached, so that it stores no new `swarms` or no new `peers`.
    pub limits_reached: Vec<String>,
    /// Announces of its clients by program, since it started.
    pub programs: Vec<ClientProgram>,
    /// Replies sent before a replica had the change, although `cluster.ack` asks for that; since the node started.
    pub unreplicated_replies: u64,
    /// Its resident memory; null where the system does not report it.
    pub memory_bytes: Option<u64>,
    /// Partitions that it answers for in its region.
    pub owned: u64,
    /// Partitions of which it has a copy.
    pub held: u64,
    /// Partitions that placement assigns to it.
    pub placed: u64,
    /// Partitions of which its region has fewer copies than it should.
    pub under_replicated: u64,
    /// Partitions on their way to it.
    pub transfers: Vec<Transfer>,
    /// How long it stays in emergency mode; 0 if it is not.
    pub emergency_seconds: u64,
    /// What keeps it or others from being part of the cluster, as a sentence.
    pub conflict: Option<String>,
    /// What the agent of its site has done; null without one.
    pub site: Option<SiteReport>,
    /// Its links to the other nodes.
    pub links: Vec<LinkSummary>,
}

/// Rates and latencies of the last five seconds.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(default)]
pub struct LoadSummary {
    /// Announces of its clients that were answered.
    pub announces_per_second: f64,
    /// Requests that were dropped, came too late or found no owner.
    pub errors_per_second: f64,
    /// Those of them for which an owner had no room.
    pub shed_per_second: f64,
    /// Announces answered from earlier answers, because no holder of the partition could be reached.
    pub stale_per_second: f64,
    /// From receipt to reply; null without announces.
    pub p50_millis: Option<f64>,
    pub p99_millis: Option<f64>,
}

/// What a node has counted for an objective of the section `[slo]`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ObjectiveSummary {
    /// As in the label `slo` of Prometheus' rules.
    pub slo: String,
    /// Requests that were answered wrongly, late or not at all.
    pub bad: u64,
    /// All of them.
    pub total: u64,
}

/// A link, as seen by the node that opened it.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct LinkSummary {
    /// The node at its other end.
    pub node: String,
    pub state: LinkHealth,
    /// Round-trip times of the pings of the last minute, four a second; null if none was answered.
    pub p50_millis: Option<f64>,
    pub p95_millis: Option<f64>,
    /// The share of these pings that were not answered, from 0 to 1.
    pub loss: Option<f64>,
    /// How far the clock of the other node is ahead, in seconds; null if nothing was heard from it within the last minute.
    pub skew_seconds: Option<f64>,
}

/// Whether a link works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkHealth {
    Up,
    /// Connected, but the other node does not answer in time.
    Late,
    Connecting,
    Refused,
}

impl NodeSummary {
    pub(in crate::ops) fn new(context: &Context) -> Self {
        let load = context.load.load();
        let totals = metrics::totals(&context.router.owners().load());
        let sum = |count: fn(&tidings_swarm::Totals) -> usize| totals.iter().map(count).sum::<usize>() as u64;
        let own = Self {
            version: env!("CARGO_PKG_VERSION").into(),
            uptime_seconds: context.clock.uptime().as_secs(),
            load: LoadSummary {
                announces_per_second: load.announces,
                errors_per_second: load.errors,
                shed_per_second: load.shed,
                stale_per_second: load.stale,
                p50_millis: load.p50.map(millis),
                p99_millis: load.p99.map(millis),
            },
            objectives: slo::objectives(&context.settings.slo)
                .iter()
                .zip(context.load.objectives())
                .map(|(objective, [bad, total])| ObjectiveSummary { slo: objective.id.into(), bad, total })
                .collect(),
            swarms: sum(|totals| totals.swarms),
            seeders: sum(|totals| totals.seeders),
            limits_reached: metrics::limits_reached(&totals, &context.settings.limits),
            programs: ClientsReport::new(context).programs,
            emergency_seconds: context.http.access.emergency().left(context.clock.uptime()).as_secs(),
            unreplicated_replies: context.answers.unreplicated.load(Relaxed),
            memory_bytes: process::resident_bytes(),
            site: context.site.lock().clone(),
            peers: sum(|totals| totals.leechers + totals.partial_seeds + totals.seeders),
            ..Self::default()
        };
        match &context.cluster {
            Some(view) => own.in_cluster(context, view),
            None => {
                let all = u64::from(context.settings.cluster.partitions);
                Self { owned: all, held: all, placed: all, ..own }
            }
        }
    }

    fn in_cluster(self, context: &Context, view: &ClusterView) -> Self {
        let now = view.status.now.load();
        let me = now.members.iter().find(|member| member.id == context.settings.node.id);
        let clocks = view.clocks.readings(context.clock.uptime());
        let skew = |node: &str| {
            let reading = clocks.iter().find(|reading| reading.node.as_str() == node)?;
            Some(reading.millis as f64 / 1000.0)
        };
        let links = view.links.status();
        Self {
            leaving: now.leaving || me.is_some_and(|me| me.state == MemberState::Leaving),
            owned: me.map_or(0, |me| me.owned) as u64,
            held: now.held as u64,
            placed: now.placed as u64,
            under_replicated: now.under_replicated as u64,
            transfers: now.transfers.clone(),
            conflict: view.conflict.borrow().as_ref().map(ToString::to_string),
            links: links.iter().take(LINKS).map(|link| LinkSummary::new(link, skew(link.target.id.as_str()))).collect(),
            ..self
        }
    }
}

impl LinkSummary {
    fn new(link: &LinkStatus, skew_seconds: Option<f64>) -> Self {
        Self {
            node: link.target.id.to_string(),
            state: match link.state {
                LinkState::Up => LinkHealth::Up,
                LinkState::Open => LinkHealth::Late,
                LinkState::Connecting => LinkHealth::Connecting,
                LinkState::Refused => LinkHealth::Refused,
            },
            p50_millis: link.round_trip.p50.map(millis),
            p95_millis: link.round_trip.p95.map(millis),
            loss: link.round_trip.loss,
            skew_seconds,
        }
    }
}

pub(super) fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}
