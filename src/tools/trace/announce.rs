//! `tidings trace announce`: sends an announce with a `traceparent` and collects its trace.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, anyhow};
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use tidings_api::{Addresses, NodeSpan, TraceReport};
use tidings_common::clock::{Clock, SystemClock};
use tidings_probe::{Limits, Session, Spec, Trace, client_config};
use tidings_protocol::client::{AnnounceParams, Scheme, TrackerUrl};
use tidings_protocol::udp::TransactionId;
use tidings_protocol::{Event, InfoHash};
use tidings_telemetry::trace::SpanRole;
use tidings_telemetry::trace::names::{key, span};
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::target::AdminTarget;

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Valid values of `--wait`.
const WAIT_RANGE: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A trace is final after this long without new spans. It covers several cross-region batches, sent every 100 ms.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// Start of the dynamic port range, which has no assigned services (RFC 6335).
const FIRST_PORT: u16 = 49_152;

/// The announce to send.
#[derive(Debug)]
pub struct AnnounceOptions {
    /// 40 hexadecimal digits.
    pub info_hash: String,
    /// Tracker URL; the queried node if `None`.
    pub at: Option<String>,
    /// Maximum time to wait for the complete trace.
    pub wait: Duration,
}

/// Result of a traced announce.
#[derive(Debug)]
pub struct Announced {
    pub url: TrackerUrl,
    pub info_hash: InfoHash,
    pub peers: usize,
    pub report: TraceReport,
}

/// Announces a synthetic peer, waits for the trace, and stops the peer.
pub async fn announce(options: &AnnounceOptions, node: &AdminTarget) -> Result<Announced, Failure> {
    let info_hash: InfoHash = options.info_hash.parse().context("HASH").map_err(Failure::Settings)?;
    if !WAIT_RANGE.contains(&options.wait) {
        return Err(Failure::Settings(anyhow!("--wait must be between 100ms and 1m")));
    }
    // Fetched even with `--at`, to fail before announcing if the admin API is unreachable.
    let addresses = node.client.node().await.map_err(|error| node.failure(error))?.addresses;
    let url = match &options.at {
        Some(url) => url.clone(),
        None => tracker_url(&addresses, node)?,
    };
    let url: TrackerUrl = url.parse().with_context(|| format!("--at {url}")).map_err(Failure::Settings)?;
    let tls = (url.scheme == Scheme::Https)
        .then(|| client_config(None, false))
        .transpose()
        .map_err(|error| Failure::Settings(error.into()))?;
    let resolved = tokio::task::spawn_blocking({
        let url = url.clone();
        move || url.resolve()
    });
    let addresses = resolved.await.context("cannot resolve names")?.with_context(|| format!("--at {url}"))?;
    let addr = *addresses.first().with_context(|| format!("--at {url} has no address"))?;

    let mut random = StdRng::try_from_rng(&mut SysRng).context("cannot seed the random number generator")?;
    let clock = SystemClock::start();
    let trace = Trace::new(&mut random);
    let limits = Limits { timeout: ANNOUNCE_TIMEOUT, slow: ANNOUNCE_TIMEOUT, replication: ANNOUNCE_TIMEOUT };
    let spec = Spec { tls, ..Spec::new(vec![url.clone()], limits) };
    let params = params(info_hash, &mut random);
    let first = TransactionId(random.random());
    let (result, local) = send(&spec, &clock, &url, addr, Some(&trace), first, &params).await;
    let peers = result.with_context(|| format!("announce to {url} failed"))?;
    let report = wait(node, &trace.id, options.wait).await;
    let stopped = AnnounceParams { event: Event::Stopped, num_want: 0, ..params };
    // If this fails, the peer expires after announce.peer_ttl.
    let _ = send(&spec, &clock, &url, addr, None, TransactionId(first.0.wrapping_add(1000)), &stopped).await;
    let report = report.ok_or_else(|| {
        Failure::Run(anyhow!(
            "{url} served the announce, but trace {} was not found: check that telemetry.trusted_probes on that node \
             contains {local}, and that it is in the same cluster as {}",
            trace.id,
            node.address
        ))
    })?;
    Ok(Announced { url, info_hash, peers, report })
}

/// Returns the parameters of a synthetic leecher.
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

/// Sends one announce. Returns the number of peers in the response, and the local address.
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
    let mut result = session.connect().await.map(|()| 0);
    if result.is_ok() {
        result = session.announce(params).await.map(|reply| reply.peers.len());
    }
    (result.map_err(Into::into), session.local_ip())
}

/// Polls until the trace is complete or the timeout expires. Returns `None` if no span was found.
async fn wait(node: &AdminTarget, trace: &str, timeout: Duration) -> Option<TraceReport> {
    let mut last: Option<TraceReport> = None;
    let end = Instant::now() + timeout;
    let mut changed = Instant::now();
    loop {
        let report = node.client.trace(trace).await.ok();
        let now = Instant::now();
        let spans = |report: &Option<TraceReport>| report.as_ref().map_or(0, |report| report.spans.len());
        if spans(&report) != spans(&last) {
            changed = now;
        }
        last = report.or(last);
        let settled = last.as_ref().is_some_and(is_complete) && now - changed >= SETTLE_TIME;
        if settled || now >= end {
            return last;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether all nodes responded, the announce span has ended, and every RPC has a span on both sides.
fn is_complete(TraceReport { spans, missing, retention_disabled, .. }: &TraceReport) -> bool {
    let has_server = |call: &NodeSpan| {
        let server = call.record.attributes.get(key::SERVER).and_then(|name| name.as_str());
        let is_child = |it: &NodeSpan| it.record.parent.as_ref() == Some(&call.record.span);
        call.record.error.is_some()
            || server.is_some_and(|server| retention_disabled.iter().any(|node| node == server))
            || spans.iter().any(is_child)
    };
    let mut calls = spans.iter().filter(|it| it.record.kind == SpanRole::Client);
    missing.is_empty() && spans.iter().any(|it| it.record.name == span::ANNOUNCE) && calls.all(has_server)
}

/// Returns the announce URL of the queried node, preferring UDP.
fn tracker_url(addresses: &Addresses, node: &AdminTarget) -> Result<String, Failure> {
    for (scheme, addrs) in [("udp", &addresses.udp), ("http", &addresses.http)] {
        let Some(addr) = addrs.first() else { continue };
        return Ok(match node.client.host() {
            // By default, only loopback may ask for traces.
            Some(host) if addr.ip().is_unspecified() && is_own_address(&host) => {
                let loopback = if addr.is_ipv4() { "127.0.0.1" } else { "[::1]" };
                format!("{scheme}://{loopback}:{}", addr.port())
            }
            // A wildcard listener is reachable on the host of the admin address.
            Some(host) if addr.ip().is_unspecified() => format!("{scheme}://{host}:{}", addr.port()),
            _ => format!("{scheme}://{addr}"),
        });
    }
    Err(Failure::Settings(anyhow!("{} has no announce listener: pass a tracker with --at URL", node.address)))
}

/// Whether `host` is an IP address of this machine other than loopback.
fn is_own_address(host: &str) -> bool {
    let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() else { return false };
    !ip.is_loopback() && UdpSocket::bind((ip, 0)).is_ok()
}
