//! CPU time at the request rates that trackers really see, far below saturation, and when idle.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Serialize;
use tidings_testkit::comparison::median;

use crate::args::Args;
use crate::install::Tools;
use crate::paced_client::{self, Clients, Seen};
use crate::report::thousands;
use crate::servers::{BareReply, Server, Transport};
use crate::subject::Subject;

/// New clients per second.
pub const RATES: [u32; 2] = [10_000, 2_000];
/// Long enough for a server to adapt to the rate.
const TURN: Duration = Duration::from_secs(2);
/// Gives the swarms about nine peers per reply.
const FILL_RATE: u32 = 20_000;
const FILL_TIME: Duration = Duration::from_secs(3);
const BARE_PEERS: usize = 9;
/// Excludes what a server does just after a load.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const IDLE_TIME: Duration = Duration::from_secs(5);

/// One server at one rate in one round.
#[derive(Debug, Serialize)]
pub struct Sample {
    pub subject: Subject,
    pub round: usize,
    pub rate: u32,
    pub clients_per_cpu_second: f64,
    pub peers_per_reply: f64,
    /// Clients without a reply to their announce.
    pub lost: u32,
    pub p99_millis: f64,
    /// Share of a core that the server uses afterwards, without load.
    pub idle_share: f64,
}

/// The processes of a subject, and its clients.
struct Tracker {
    nodes: Vec<Server>,
    clients: Clients,
    seen: Seen,
    /// Spent under the measured load.
    cpu_seconds: f64,
}

impl Tracker {
    fn start(tools: &Tools, subject: Subject) -> Result<Self> {
        let nodes = match subject {
            Subject::TidingsCluster => Server::start_cluster(tools)?,
            _ => vec![Server::start(tools, subject, Transport::Udp, BareReply::Peers(BARE_PEERS))?],
        };
        let mut clients = Clients::new(&nodes.iter().map(|node| node.address).collect::<Vec<_>>())?;
        clients.run(FILL_RATE, FILL_TIME, &mut Seen::default())?;
        Ok(Self { nodes, clients, seen: Seen::default(), cpu_seconds: 0.0 })
    }

    fn total_cpu_seconds(&self) -> Result<f64> {
        self.nodes.iter().map(|node| node.process.scheduled_seconds()).sum()
    }

    fn take_turn(&mut self, rate: u32) -> Result<()> {
        let before = self.total_cpu_seconds()?;
        self.clients.run(rate, TURN, &mut self.seen)?;
        self.cpu_seconds += self.total_cpu_seconds()? - before;
        Ok(())
    }

    /// Ends the measurement at one rate.
    fn finish(&mut self, round: usize, rate: u32) -> Sample {
        let mut seen = std::mem::take(&mut self.seen);
        let answered = seen.latencies.len() as u32;
        Sample {
            subject: self.nodes[0].subject,
            round,
            rate,
            clients_per_cpu_second: f64::from(answered) / std::mem::take(&mut self.cpu_seconds),
            peers_per_reply: seen.peers as f64 / f64::from(answered),
            lost: seen.clients.saturating_sub(answered),
            p99_millis: seen.latency_millis(0.99),
            idle_share: f64::NAN,
        }
    }
}

/// The results of all rounds.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Samples(Vec<Sample>);

impl Samples {
    pub fn measure(args: &Args, tools: &Tools) -> Result<Self> {
        let hashes = (0..paced_client::SWARMS).map(|swarm| hex::encode(paced_client::info_hash(swarm)) + "\n");
        std::fs::write(tools.work.join("whitelist.txt"), hashes.collect::<String>())?;
        let mut samples = Vec::new();
        for round in 1..=args.rounds {
            samples.extend(measure_round(args, tools, round)?);
        }
        Ok(Self(samples))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the median of a figure over the rounds, if `subject` was measured.
    pub fn median(&self, subject: Subject, rate: u32, figure: impl Fn(&Sample) -> f64) -> Option<f64> {
        let values: Vec<f64> = self.of(subject, rate).map(figure).collect();
        (!values.is_empty()).then(|| median(values))
    }

    fn of(&self, subject: Subject, rate: u32) -> impl Iterator<Item = &Sample> {
        self.0.iter().filter(move |sample| sample.subject == subject && sample.rate == rate)
    }

    /// Returns the ratio of a sample to the better of aquatic and opentracker in the same round.
    fn of_best_peer(&self, sample: &Sample) -> f64 {
        let peers = [Subject::Aquatic, Subject::Opentracker].into_iter().flat_map(|peer| self.of(peer, sample.rate));
        let speeds = peers.filter(|peer| peer.round == sample.round).map(|peer| peer.clients_per_cpu_second);
        sample.clients_per_cpu_second / speeds.fold(f64::NAN, f64::max)
    }

    /// Renders the results as Markdown.
    pub fn table(&self) -> String {
        let mut text =
            "| Clients/s | Server | Clients per CPU second | of the better peer | Peers per reply | Lost | p99 \
                        | Idle |\n|---:|---|---:|---:|---:|---:|---:|---:|\n"
                .to_owned();
        for &Sample { subject, rate, .. } in self.0.iter().filter(|sample| sample.round == 1) {
            let median = |figure: &dyn Fn(&Sample) -> f64| self.median(subject, rate, figure).unwrap_or(f64::NAN);
            text += &format!(
                "| {} | {subject} | {} | {:.2} | {:.1} | {} | {:.1} ms | {:.2} % |\n",
                thousands(rate),
                thousands(median(&|sample| sample.clients_per_cpu_second) as u32),
                median(&|sample| self.of_best_peer(sample)),
                median(&|sample| sample.peers_per_reply),
                self.of(subject, rate).map(|sample| sample.lost).sum::<u32>(),
                median(&|sample| sample.p99_millis),
                100.0 * median(&|sample| sample.idle_share),
            );
        }
        text
    }
}

fn measure_round(args: &Args, tools: &Tools, round: usize) -> Result<Vec<Sample>> {
    let mut trackers = Vec::new();
    for subject in Subject::PACED.into_iter().filter(|it| *it != Subject::Reference || args.reference.is_some()) {
        trackers.push(Tracker::start(tools, subject).with_context(|| format!("paced, {subject}, round {round}"))?);
    }
    let mut samples = Vec::new();
    for rate in RATES {
        eprintln!("paced round {round}/{}: {rate} clients per second", args.rounds);
        for _ in 0..args.seconds.div_ceil(TURN.as_secs()) {
            for tracker in &mut trackers {
                tracker.take_turn(rate)?;
            }
        }
        samples.extend(trackers.iter_mut().map(|tracker| tracker.finish(round, rate)));
    }
    for (sample, share) in samples.iter_mut().zip(idle_shares(&trackers)?.into_iter().cycle()) {
        sample.idle_share = share;
    }
    Ok(samples)
}

/// Returns the share of a core that each tracker uses without load.
fn idle_shares(trackers: &[Tracker]) -> Result<Vec<f64>> {
    let read = || trackers.iter().map(Tracker::total_cpu_seconds).collect::<Result<Vec<f64>>>();
    std::thread::sleep(SETTLE_TIME);
    let began = Instant::now();
    let before = read()?;
    std::thread::sleep(IDLE_TIME);
    let after = read()?;
    Ok(after.iter().zip(before).map(|(after, before)| (after - before) / began.elapsed().as_secs_f64()).collect())
}
