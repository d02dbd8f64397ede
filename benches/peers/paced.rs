//! CPU time and latency at request rates far below saturation.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::paced_client::{self, Clients};
use crate::servers::{Server, Setup, Sources, Transport};
use crate::subject::Subject;
use crate::tools::Tools;
use crate::workload::{Metric, Sample};

/// New clients per second.
pub const HIGH_RATE: u32 = 10_000;
/// New clients per second.
pub const LOW_RATE: u32 = 2_000;

/// Fills the swarms at the high rate.
const WARM_UP: Duration = Duration::from_secs(2);
/// Much longer than a server takes to adapt to the rate.
const WINDOW: Duration = Duration::from_secs(2);
/// A server that answers a smaller share of the scheduled clients has not done the same work as the others.
const MIN_ANSWERED: f64 = 0.95;

/// Measures `subject` with `rate` new clients per second.
pub fn measure(tools: &Tools, subject: Subject, bare_peers: usize, rate: u32) -> Result<Sample> {
    if subject == Subject::Opentracker {
        tools.write_whitelist((0..paced_client::SWARMS).map(paced_client::info_hash))?;
    }
    let setup = Setup { transport: Transport::Udp, sources: Sources::Distinct, bare_peers };
    let mut server = Server::start(tools, subject, setup)?;
    let mut clients = Clients::new(&server.addresses())?;
    clients.run(HIGH_RATE, WARM_UP)?;

    let before = server.cpu_seconds()?;
    let mut seen = clients.run(rate, WINDOW)?;
    let cpu_seconds = server.cpu_seconds()? - before;

    let answered = seen.latencies.len() as f64;
    let scheduled = f64::from(rate) * WINDOW.as_secs_f64();
    ensure!(
        answered >= MIN_ANSWERED * scheduled,
        "{} of about {scheduled} clients started, and {answered} got a reply",
        seen.clients
    );
    Ok(Sample::from([
        (Metric::CpuPerAnnounce, 1e6 * cpu_seconds / answered),
        (Metric::P50, seen.latency_millis(0.5)),
        (Metric::P99, seen.latency_millis(0.99)),
        (Metric::PeersPerReply, seen.peers as f64 / answered),
        (Metric::Unanswered, 100.0 * (1.0 - answered / f64::from(seen.clients))),
    ]))
}
