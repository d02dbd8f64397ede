//! The probe of a WebSocket tracker: two peers exchange an offer and an answer through it.

use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tidings_common::clock::Clock;
use tidings_protocol::Counts;
use tidings_protocol::answered_by::{AnsweredBy, NODE_HEADER, PROBE_HEADER, REGION_HEADER};
use tidings_protocol::client::{AnnounceParams, Stream, TrackerUrl};
use tidings_protocol::webtorrent::{Id, MAX_MESSAGE_BYTES};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use crate::error::ProbeError;
use crate::expect::validate_counts;
use crate::identity::{Identities, Trace};
use crate::replication::Pair;
use crate::session::{Session, with_limits};
use crate::spec::{Limits, Spec};
use crate::target::{Report, TargetProbe};

/// Trackers do not interpret a session description. This one has no address, so nobody can connect to it.
const SDP: &str = "v=0\r\ns=tidings probe\r\n";

/// A WebSocket to a tracker. Closing it stops its peers.
pub(crate) struct Socket<'a> {
    stream: WebSocketStream<Box<dyn Stream>>,
    clock: &'a dyn Clock,
    limits: Limits,
}

/// The fields of a tracker's messages that the probe checks.
#[derive(Deserialize)]
struct Received {
    #[serde(rename = "failure reason")]
    failure: Option<String>,
    info_hash: Option<Id>,
    interval: Option<u32>,
    peer_id: Option<Id>,
    offer_id: Option<Id>,
    offer: Option<Description>,
    answer: Option<Description>,
    files: Option<std::collections::BTreeMap<Id, File>>,
}

#[derive(Deserialize)]
struct Description {
    sdp: String,
}

#[derive(Deserialize)]
struct File {
    complete: u32,
    incomplete: u32,
}

/// Runs the phases after the TCP connection is open. Returns `None` at the first failure.
pub(crate) async fn check(
    session: &mut Session<'_>,
    report: &mut Report,
    identities: &Identities,
    spec: &Spec,
    clock: &dyn Clock,
    trace: Option<&Trace>,
) -> Option<()> {
    let Identities { seeder, leecher, .. } = identities;
    let mut seeding = report.phase(clock, "upgrade", session.upgrade(trace)).await?;
    report.phase(clock, "announce", seeding.announce(seeder, &[])).await?;
    let mut leeching = None;
    if !spec.only_scrape {
        let offered = async {
            let socket = leeching.insert(reopen(session, trace).await?);
            offer(socket, leecher, &mut seeding).await
        };
        report.phase(clock, "offer", offered).await?;
        report.phase(clock, "answer", answer(&mut seeding, seeder, leeching.as_mut()?, leecher)).await?;
    }
    let scrape = async {
        let counts = seeding.scrape(seeder.info_hash.into()).await?;
        let expected = Counts { seeders: 1, leechers: u32::from(!spec.only_scrape), ..Counts::default() };
        if spec.health_check { Ok(()) } else { validate_counts(&counts, &expected) }
    };
    report.phase(clock, "scrape", scrape).await
}

/// Checks that a peer at each passing WebSocket target gets the offers made at each other.
pub(crate) async fn introduce(spec: &Spec, clock: &dyn Clock, probes: &mut [TargetProbe<'_>]) -> Vec<Pair> {
    let is_usable = |probe: &TargetProbe<'_>| probe.url.scheme.is_websocket() && probe.has_passed();
    let usable: Vec<usize> = (0..probes.len()).filter(|at| is_usable(&probes[*at])).collect();
    let mut pairs = Vec::new();
    for &from in &usable {
        for &to in &usable {
            // Fails if both are the same.
            let Ok([source, target]) = probes.get_disjoint_mut([from, to]) else { continue };
            let (Some(seeding), Some(leeching)) = (&mut source.session, &mut target.session) else { continue };
            // Each pair has a swarm of its own.
            let mut info_hash = source.identities.source.info_hash;
            info_hash.0[0] ^= to as u8;
            let seeder = AnnounceParams { info_hash, ..source.identities.source };
            let leecher = AnnounceParams { info_hash, ..target.identities.observer };
            let outcome = meet(seeding, &seeder, leeching, &leecher, clock).await;
            let within = spec.limits.replication;
            let outcome = match outcome {
                Ok(elapsed) if elapsed <= within => Ok(elapsed),
                late => Err(ProbeError::NotReplicated { within, last: late.err().map(Box::new) }),
            };
            pairs.push(Pair { from, to, outcome });
        }
    }
    pairs
}

/// Returns the time from the leecher's announce until it has the seeder's answer.
async fn meet(
    source: &mut Session<'_>,
    seeder: &AnnounceParams,
    target: &mut Session<'_>,
    leecher: &AnnounceParams,
    clock: &dyn Clock,
) -> Result<Duration, ProbeError> {
    let mut seeding = reopen(source, None).await?;
    let mut leeching = reopen(target, None).await?;
    seeding.announce(seeder, &[]).await?;
    let began = clock.uptime();
    offer(&mut leeching, leecher, &mut seeding).await?;
    answer(&mut seeding, seeder, &mut leeching, leecher).await?;
    Ok(clock.uptime().saturating_sub(began))
}

async fn reopen<'a>(session: &mut Session<'a>, trace: Option<&Trace>) -> Result<Socket<'a>, ProbeError> {
    session.connect().await?;
    session.upgrade(trace).await
}

/// The leecher's peer id doubles as the id of its offer.
async fn offer(
    leeching: &mut Socket<'_>,
    leecher: &AnnounceParams,
    seeding: &mut Socket<'_>,
) -> Result<(), ProbeError> {
    let id = Id(leecher.peer_id);
    leeching.announce(leecher, &[json!({"offer_id": id, "offer": {"type": "offer", "sdp": SDP}})]).await?;
    let received = seeding.receive(|message| message.offer.is_some()).await?;
    validate_signal("offer", received.offer.as_ref(), &received, leecher, id)
}

async fn answer(
    seeding: &mut Socket<'_>,
    seeder: &AnnounceParams,
    leeching: &mut Socket<'_>,
    leecher: &AnnounceParams,
) -> Result<(), ProbeError> {
    let id = Id(leecher.peer_id);
    let message = json!({
        "action": "announce",
        "info_hash": Id::from(seeder.info_hash),
        "peer_id": Id(seeder.peer_id),
        "to_peer_id": id,
        "offer_id": id,
        // aquatic takes an answer for an announce.
        "left": seeder.left,
        "answer": {"type": "answer", "sdp": SDP},
    });
    seeding.send(&message).await?;
    let received = leeching.receive(|message| message.answer.is_some()).await?;
    validate_signal("answer", received.answer.as_ref(), &received, seeder, id)
}

fn validate_signal(
    kind: &str,
    description: Option<&Description>,
    message: &Received,
    sender: &AnnounceParams,
    offer_id: Id,
) -> Result<(), ProbeError> {
    let is_intact = message.info_hash == Some(sender.info_hash.into())
        && message.peer_id == Some(Id(sender.peer_id))
        && message.offer_id == Some(offer_id)
        && description.is_some_and(|description| description.sdp == SDP);
    if is_intact { Ok(()) } else { Err(ProbeError::Malformed(format!("the {kind} was changed on its way"))) }
}

impl<'a> Socket<'a> {
    /// Performs the opening handshake. Also returns the node, if it has identified itself.
    pub(crate) async fn open(
        stream: Box<dyn Stream>,
        url: &TrackerUrl,
        trace: Option<&Trace>,
        clock: &'a dyn Clock,
        limits: Limits,
    ) -> Result<(Self, Option<AnsweredBy>), ProbeError> {
        let uri = format!("ws://{}{}", url.authority(), url.path).parse();
        let uri = uri.map_err(|error| ProbeError::Unreachable(format!("invalid URL: {error}")))?;
        let mut request = ClientRequestBuilder::new(uri).with_header(PROBE_HEADER, "1");
        if let Some(trace) = trace {
            request = request.with_header("traceparent", &trace.parent);
        }
        let limit = Some(MAX_MESSAGE_BYTES);
        let config = WebSocketConfig::default().max_message_size(limit).max_frame_size(limit);
        let (stream, response) = client_async_with_config(request, stream, Some(config)).await?;
        let header = |name: &str| response.headers().get(name)?.to_str().ok();
        let node = header(NODE_HEADER).zip(header(REGION_HEADER)).and_then(|(id, region)| AnsweredBy::new(id, region));
        Ok((Self { stream, clock, limits }, node))
    }

    async fn announce(&mut self, params: &AnnounceParams, offers: &[Value]) -> Result<(), ProbeError> {
        let info_hash = Id::from(params.info_hash);
        let message = json!({
            "action": "announce",
            "info_hash": info_hash,
            "peer_id": Id(params.peer_id),
            "event": "started",
            "uploaded": 0,
            "downloaded": 0,
            "left": params.left,
            "numwant": offers.len(),
            "offers": offers,
        });
        self.send(&message).await?;
        let reply = self.receive(|_| true).await?;
        match reply.interval {
            _ if reply.info_hash != Some(info_hash) => Err(ProbeError::Kind("announce")),
            None => Err(ProbeError::Malformed("missing interval".into())),
            Some(0) => Err(ProbeError::ZeroInterval),
            Some(_) => Ok(()),
        }
    }

    async fn scrape(&mut self, info_hash: Id) -> Result<Counts, ProbeError> {
        self.send(&json!({"action": "scrape", "info_hash": info_hash})).await?;
        let reply = self.receive(|message| message.files.is_some()).await?;
        let counts = |file: File| Counts { seeders: file.complete, leechers: file.incomplete, ..Counts::default() };
        Ok(reply.files.and_then(|mut files| files.remove(&info_hash)).map(counts).unwrap_or_default())
    }

    async fn send(&mut self, message: &Value) -> Result<(), ProbeError> {
        let sending = async { Ok(self.stream.send(Message::text(message.to_string())).await?) };
        with_limits(self.clock, self.limits, sending).await
    }

    /// Waits for a wanted message or a failure.
    async fn receive(&mut self, is_wanted: fn(&Received) -> bool) -> Result<Received, ProbeError> {
        with_limits(self.clock, self.limits, async {
            while let Some(message) = self.stream.next().await.transpose()? {
                if !message.is_text() && !message.is_binary() {
                    continue;
                }
                let received = serde_json::from_slice::<Received>(&message.into_data());
                let received = received.map_err(|error| ProbeError::Malformed(error.to_string()))?;
                if let Some(reason) = received.failure {
                    return Err(ProbeError::Refused(reason));
                }
                if is_wanted(&received) {
                    return Ok(received);
                }
            }
            Err(ProbeError::Unreachable("the tracker closed the WebSocket".into()))
        })
        .await
    }
}

impl From<Error> for ProbeError {
    fn from(error: Error) -> Self {
        match error {
            Error::Io(error) => error.into(),
            Error::Http(response) if response.status().is_success() => {
                Self::Refused("the server does not speak WebSocket; on Tidings, set announce.webtorrent".into())
            }
            Error::Http(response) => Self::Refused(format!("HTTP status {}", response.status())),
            error => Self::Malformed(error.to_string()),
        }
    }
}
