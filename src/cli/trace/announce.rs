//! `tidings trace announce`: sends an announce with a `traceparent`, and waits for the parts of its trace.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use rand::RngExt;
use rand::SeedableRng;
use rand::rngs::{StdRng, SysRng};
use tokio::time::{Instant, sleep};

use super::args::AnnounceArgs;
use crate::failure::Failure;
use crate::ops_node::OpsNode;
use crate::probe::{Limits, Output, Session, Spec, Trace, client_config};
use tidings_common::clock::{Clock, SystemClock};
use tidings_common::telemetry::trace::SpanRole;
use tidings_common::telemetry::trace::names::{key, span};
use tidings_node::ops::{NodeSpan, TraceReport};
use tidings_protocol::client::{AnnounceParams, Scheme, TrackerUrl};
use tidings_protocol::udp::TransactionId;
use tidings_protocol::{Event, InfoHash};

/// How long the announce may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest and the longest wait for the parts.
const WAIT: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(60);
/// How often the nodes are asked meanwhile.
const POLL: Duration = Duration::from_millis(100);
/// A trace to which nothing has been added for this long is complete: batches for other regions go every 100 ms.
const SETTLED: Duration = Duration::from_millis(500);
/// The first port of the dynamic range, which no service is assigned to (RFC 6335).
const FIRST_PORT: u16 = 49_152;

/// The announce and its answer.
#[derive(Debug)]
pub struct Announced {
    pub url: TrackerUrl,
    pub info_hash: InfoHash,
    pub peers: usize,
    pub report: TraceReport,
}

/// Announces, waits for the parts, and stops the peer again.
///
/// # Errors
/// The command line is wrong, the announce is not answered, or no node has its trace.
pub async fn announce(args: &AnnounceArgs, node: &OpsNode) -> Result<Announced, Failure> {
    let info_hash: InfoHash = args.info_hash.parse().context("HASH").map_err(Failure::Settings)?;
    let check = || {
        ensure!(WAIT.contains(&args.wait), "--wait is between 100ms and 1m");
        Ok(())
    };
    check().map_err(Failure::Settings)?;
    // Before anything is announced, to see that the node answers.
    let about: serde_json::Value = node.client.get("/api/v1/node").await.map_err(|error| node.failure(error))?;
    let url = match &args.at {
        Some(url) => url.clone(),
        None => url_of(&about, node)?,
    };
    let url: TrackerUrl = url.parse().with_context(|| format!("--at {url}")).map_err(Failure::Settings)?;
    let tls =
        (url.scheme == Scheme::Https).then(|| client_config(None, false)).transpose().map_err(Failure::Settings)?;
    let resolved = tokio::task::spawn_blocking({
        let url = url.clone();
        move || url.resolve()
    });
    let addresses = resolved.await.context("cannot resolve names")?.with_context(|| format!("--at {url}"))?;
    let addr = *addresses.first().with_context(|| format!("--at {url} has no address"))?;

    let mut random = StdRng::try_from_rng(&mut SysRng).context("the system has no random numbers")?;
    let (clock, trace) = (SystemClock::start(), Trace::new(&mut random));
    let limits = Limits { timeout: TIMEOUT, slow: TIMEOUT, replication: TIMEOUT };
    let spec = Spec {
        targets: vec![url.clone()],
        address: None,
        only_connect: false,
        only_scrape: false,
        may_be_full: false,
        limits,
        independent: true,
        allow_stale: true,
        family: None,
        tls,
        trace: true,
        every: None,
        count: None,
        output: Output::Text,
        service: None,
    };
    let params = params(info_hash, &mut random);
    let first = TransactionId(random.random());
    let (answer, local) = send(&spec, &clock, &url, addr, Some(&trace), first, &params).await;
    let peers = answer.with_context(|| format!("{url} did not answer as it should"))?;
    let report = wait(node, &trace.id, args.wait).await;
    let stopped = AnnounceParams { event: Event::Stopped, num_want: 0, ..params };
    // A peer that cannot be stopped is forgotten after announce.peer_ttl.
    let _ = send(&spec, &clock, &url, addr, None, TransactionId(first.0.wrapping_add(1000)), &stopped).await;
    let report = report.ok_or_else(|| {
        Failure::Run(anyhow!(
            "{url} answered with {peers} peers, but no node that answered has its trace {}: telemetry.trusted_probes of the node \
             that is announced to has to contain {local}, and it has to be of the same cluster as {}",
            trace.id,
            node.address
        ))
    })?;
    Ok(Announced { url, info_hash, peers, report })
}

/// A leecher that does not exist.
fn params(info_hash: InfoHash, random: &mut StdRng) -> AnnounceParams {
    let mut peer_id = *b"-TI0000-            ";
    peer_id[8..].copy_from_slice(hex::encode(random.random::<[u8; 6]>()).as_bytes());
    AnnounceParams {
        info_hash,
        peer_id,
        key: random.random(),
        event: Event::Started,
        left: 1,
        num_want: 50,
        port: random.random_range(FIRST_PORT..=u16::MAX),
    }
}

/// Announces, and returns the number of peers in the reply, and the local address.
async fn send(
    spec: &Spec,
    clock: &dyn Clock,
    url: &TrackerUrl,
    addr: std::net::SocketAddr,
    trace: Option<&Trace>,
    first: TransactionId,
    params: &AnnounceParams,
) -> (anyhow::Result<usize>, IpAddr) {
    let mut session = match Session::new(spec, clock, url, addr, trace, first).await {
        Ok(session) => session,
        Err(error) => return (Err(error.into()), addr.ip()),
    };
    let mut answer = session.connect().await.map(|()| 0);
    if answer.is_ok() {
        answer = session.announce(params).await.map(|reply| reply.peers.len());
    }
    (answer.map_err(Into::into), session.local_ip())
}

/// Asks until the trace is complete, or the time is over. `None` if no node has any of it.
async fn wait(node: &OpsNode, trace: &str, longest: Duration) -> Option<TraceReport> {
    let mut last: Option<TraceReport> = None;
    let (end, mut changed) = (Instant::now() + longest, Instant::now());
    loop {
        let report = node.client.trace(trace).await.ok();
        let now = Instant::now();
        let spans = |report: &Option<TraceReport>| report.as_ref().map_or(0, |report| report.spans.len());
        if spans(&report) != spans(&last) {
            changed = now;
        }
        last = report.or(last);
        let settled = last.as_ref().is_some_and(is_complete) && now - changed >= SETTLED;
        if settled || now >= end {
            return last;
        }
        sleep(POLL).await;
    }
}

/// Whether all nodes have answered, the announce has ended, and each request between nodes has a span at both ends.
fn is_complete(TraceReport { spans, missing, not_kept, .. }: &TraceReport) -> bool {
    let has_server = |call: &NodeSpan| {
        let server = call.record.attributes.get(key::SERVER).and_then(|name| name.as_str());
        let below = |it: &NodeSpan| it.record.parent.as_ref() == Some(&call.record.span);
        call.record.error.is_some()
            || server.is_some_and(|server| not_kept.iter().any(|node| node == server))
            || spans.iter().any(below)
    };
    let mut calls = spans.iter().filter(|it| it.record.kind == SpanRole::Client);
    missing.is_empty() && spans.iter().any(|it| it.record.name == span::ANNOUNCE) && calls.all(has_server)
}

/// The announce URL of the node that is asked.
fn url_of(about: &serde_json::Value, node: &OpsNode) -> Result<String, Failure> {
    for scheme in ["udp", "http"] {
        let listens = about.pointer(&format!("/addresses/{scheme}/0")).and_then(|addr| addr.as_str());
        let Some(listens) = listens.and_then(|addr| addr.parse::<std::net::SocketAddr>().ok()) else { continue };
        let asked = node.address.rsplit_once(':').map_or(node.address.as_str(), |(host, _)| host);
        // A node that listens at every address can be reached at the host of its operations address.
        let host = if listens.ip().is_unspecified() { asked.to_owned() } else { host(listens.ip()) };
        return Ok(format!("{scheme}://{host}:{}", listens.port()));
    }
    Err(Failure::Settings(anyhow!("{} takes no announces: name a tracker with --at URL", node.address)))
}

fn host(ip: IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}
