//! The viewers of one live stream, which send what p2p-media-loader 2.3 sends, and the connections that they would have.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures_util::{SinkExt, StreamExt};
use parking_lot::Mutex;
use rand::seq::IteratorRandom;
use serde_json::{Value, json};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Message};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};
use tokio_util::sync::CancellationToken;

pub const TRACKER_NAME: &str = "tracker.example.org";
pub const INFO_HASH: &str = "UQV+J5MkDFsukboZoy10";
/// Time in which a newcomer must be connected. Its announce may wait for a failover.
const GRACE: Duration = Duration::from_secs(10);
/// Time for which an offer may be on its way to a socket.
const FLIGHT_TIME: Duration = Duration::from_secs(1);
const OFFERS_PER_ANNOUNCE: usize = 5;
/// Time between announces until a reply gives another.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
/// The wait before a reconnect. It doubles with each failure, and up to [`RECONNECT_JITTER`] is added.
const RECONNECT_DELAY: Duration = Duration::from_secs(10);
const RECONNECT_JITTER: Duration = Duration::from_mins(5);

type Socket = WebSocketStream<TlsStream<TcpStream>>;
/// Viewers are numbered in the order of their arrival.
type ViewerId = u32;

pub struct Audience {
    pub proxy: SocketAddr,
    pub tls: TlsConnector,
    /// The paths of the tracker URLs that the page lists. A viewer has a socket for each.
    pub paths: &'static [&'static str],
    /// Divides the wait before a reconnect.
    pub speed: u32,
    pub state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    pub viewers: BTreeMap<ViewerId, Viewer>,
    pub arrivals: ViewerId,
    /// The offers whose answers have not arrived, by their ids.
    offers: HashMap<String, Offer>,
    pub offers_sent: u64,
    pub answers: u64,
    /// How long each lost socket took to be replaced.
    pub outages: Vec<Duration>,
    /// How long each viewer took from its arrival to its first connection.
    pub joins: Vec<Duration>,
    /// Newcomers whose socket or whose offers were lost with a node. They have until their next announce.
    pub stranded: u64,
    /// Time for which an owner may go on choosing a socket that has been lost.
    pub detection_time: Duration,
    /// When offers may have gone to sockets that were being lost.
    losses: Vec<Range<Instant>>,
    /// The smallest swarm that a reply has reported.
    pub smallest_swarm: Option<u64>,
    /// Everything that must not happen: refusals, failed upgrades, misdirected signals and a split swarm.
    pub errors: Vec<String>,
}

#[derive(Default)]
pub struct Viewer {
    /// Its sockets on which the tracker has replied.
    pub sockets: usize,
    /// When it was sent each offer.
    pub offered: Vec<Instant>,
    /// The viewers that it has exchanged an offer and an answer with. They need no tracker to stay connected.
    neighbours: BTreeSet<ViewerId>,
    /// From when it must be connected. `None` until it announces, and again while it is stranded.
    deadline: Option<Instant>,
    /// Its arrival, until it has met someone.
    alone_since: Option<Instant>,
    leaves: CancellationToken,
}

struct Offer {
    from: ViewerId,
    to: Option<ViewerId>,
}

impl Audience {
    /// Adds a viewer. Call it within a runtime.
    pub fn arrive(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let id = state.arrivals;
        state.arrivals += 1;
        let viewer = Viewer { alone_since: Some(Instant::now()), ..Viewer::default() };
        let leaves = viewer.leaves.clone();
        state.viewers.insert(id, viewer);
        for path in self.paths {
            let tracker = Tracker { audience: self.clone(), id, path, leaves: leaves.clone(), link: Link::New };
            tokio::spawn(tracker.run());
        }
    }
}

impl State {
    /// Removes a viewer at random, with its connections.
    pub fn remove_one(&mut self) {
        // No tracker can help a viewer that has no socket, so its last neighbour stays.
        let is_helpless = |id| {
            let viewer: &Viewer = &self.viewers[id];
            viewer.sockets == 0 && viewer.neighbours.len() == 1
        };
        let may_leave = self.viewers.iter().filter(|(_, viewer)| !viewer.neighbours.iter().any(is_helpless));
        let id = *may_leave.choose(&mut rand::rng()).unwrap().0;
        let viewer = self.viewers.remove(&id).unwrap();
        viewer.leaves.cancel();
        for neighbour in viewer.neighbours {
            self.viewers.get_mut(&neighbour).unwrap().neighbours.remove(&id);
        }
    }

    /// Records an error unless all viewers are connected to each other, except for those that are still joining.
    pub fn check_connected(&mut self) {
        let mut unreached = BTreeSet::new();
        for (id, viewer) in &mut self.viewers {
            let Some(deadline) = viewer.deadline.filter(|deadline| *deadline <= Instant::now()) else { continue };
            let announced = deadline - GRACE;
            if viewer.alone_since.is_some() && self.losses.iter().any(|loss| loss.contains(&announced)) {
                viewer.deadline = None;
                self.stranded += 1;
            } else {
                unreached.insert(*id);
            }
        }
        let mut queue = Vec::from_iter(unreached.first().copied());
        let mut is_reached = vec![false; self.arrivals as usize];
        while let Some(id) = queue.pop() {
            if !std::mem::replace(&mut is_reached[id as usize], true) {
                unreached.remove(&id);
                queue.extend(&self.viewers[&id].neighbours);
            }
        }
        if !unreached.is_empty() {
            let describe = |id| (id, (self.viewers[id].sockets, &self.viewers[id].neighbours));
            let viewers: BTreeMap<&ViewerId, _> = unreached.iter().map(describe).collect();
            self.errors.push(format!("cut off from the oldest viewer, with their sockets and neighbours: {viewers:?}"));
        }
    }

    fn connect(&mut self, first: ViewerId, second: ViewerId) {
        if !self.viewers.contains_key(&first) || !self.viewers.contains_key(&second) {
            return;
        }
        for (id, neighbour) in [(first, second), (second, first)] {
            let viewer = self.viewers.get_mut(&id).unwrap();
            viewer.neighbours.insert(neighbour);
            viewer.deadline.get_or_insert(Instant::now() + GRACE);
            self.joins.extend(viewer.alone_since.take().map(|since| since.elapsed()));
        }
    }
}

/// A viewer's client for one tracker URL.
struct Tracker {
    audience: Arc<Audience>,
    id: ViewerId,
    path: &'static str,
    leaves: CancellationToken,
    link: Link,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    New,
    /// The tracker has replied on the current socket.
    Up,
    Lost(Instant),
}

impl Tracker {
    async fn run(mut self) {
        let mut retries = 0;
        while !self.leaves.is_cancelled() {
            let result = match self.open().await {
                Ok(socket) => {
                    retries = 0;
                    self.serve(socket).await
                }
                Err(error) => {
                    retries += 1;
                    Err(error.context("upgrade"))
                }
            };
            if let Err(error) = result {
                self.audience.state.lock().errors.push(format!("viewer {}: {error:#}", self.id));
            }
            self.record_loss();
            let delay = RECONNECT_DELAY * 2_u32.pow(retries) + RECONNECT_JITTER.mul_f64(rand::random());
            self.leaves.run_until_cancelled(sleep(delay / self.audience.speed)).await;
        }
    }

    async fn open(&self) -> Result<Socket> {
        // Each viewer has a /24 of its own, outside the networks of test clusters.
        let [_, _, high, low] = self.id.to_be_bytes();
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::new(127, 64 + high, low, 9), 0).into())?;
        let stream = socket.connect(self.audience.proxy).await?;
        stream.set_nodelay(true)?;
        let stream = self.audience.tls.connect(TRACKER_NAME.try_into()?, stream).await?;
        let url = format!("wss://{TRACKER_NAME}{}", self.path).parse()?;
        let request = ClientRequestBuilder::new(url).with_header("origin", "https://video.example.org");
        let config = WebSocketConfig::default().read_buffer_size(4096);
        Ok(client_async_with_config(request, stream, Some(config)).await?.0)
    }

    /// Runs until the socket closes or the viewer leaves. Neither is an error.
    async fn serve(&mut self, mut socket: Socket) -> Result<()> {
        let mut outgoing = Some(self.announce());
        let mut interval = DEFAULT_INTERVAL;
        let mut announce_at = Instant::now() + interval;
        loop {
            if let Some(message) = outgoing.take()
                && socket.send(Message::text(message.to_string())).await.is_err()
            {
                return Ok(());
            }
            let received = tokio::select! {
                received = socket.next() => received,
                () = tokio::time::sleep_until(announce_at.into()) => {
                    outgoing = Some(self.announce());
                    announce_at = Instant::now() + interval;
                    continue;
                }
                () = self.leaves.cancelled() => {
                    // The node may be gone.
                    let _ = socket.close(None).await;
                    return Ok(());
                }
            };
            let message: Value = match received {
                Some(Ok(Message::Text(text))) => serde_json::from_str(&text)?,
                Some(Ok(_)) => continue,
                Some(Err(_)) | None => return Ok(()),
            };
            ensure!(message["info_hash"] == INFO_HASH && message.get("failure reason").is_none(), "{message}");
            if let Some(seconds) = message["interval"].as_u64() {
                interval = Duration::from_secs(seconds);
                announce_at = Instant::now() + interval;
                self.record_reply(&message);
            } else if message.get("offer").is_some() {
                outgoing = Some(self.answer(&message)?);
            } else {
                self.accept_answer(&message)?;
            }
        }
    }

    fn announce(&self) -> Value {
        let mut state = self.audience.state.lock();
        let mut offers = Vec::new();
        for _ in 0..OFFERS_PER_ANNOUNCE {
            let offer_id = format!("{:020}", state.offers_sent);
            state.offers_sent += 1;
            offers.push(json!({"offer_id": offer_id, "offer": description("offer", self.id, &offer_id)}));
            state.offers.insert(offer_id, Offer { from: self.id, to: None });
        }
        if let Some(viewer) = state.viewers.get_mut(&self.id) {
            viewer.deadline.get_or_insert(Instant::now() + GRACE);
        }
        let mut message = json!({
            "action": "announce",
            "info_hash": INFO_HASH,
            "peer_id": peer_id(self.id),
            "uploaded": 0,
            "downloaded": 0,
            "numwant": OFFERS_PER_ANNOUNCE,
            "offers": offers,
        });
        if self.link == Link::New {
            message["event"] = "started".into();
        }
        message
    }

    /// Checks that an offer is intact, and that nobody else has got it.
    fn answer(&self, message: &Value) -> Result<Value> {
        let mut state = self.audience.state.lock();
        let offer_id = message["offer_id"].as_str().unwrap_or_default();
        let offer = state.offers.get_mut(offer_id).with_context(|| format!("unknown offer: {message}"))?;
        ensure!(offer.from != self.id, "its own offer: {message}");
        ensure!(offer.to.replace(self.id).is_none(), "an offer was delivered twice: {message}");
        ensure!(is_from(message, "offer", offer.from, offer_id), "altered offer: {message}");
        if let Some(viewer) = state.viewers.get_mut(&self.id) {
            viewer.offered.push(Instant::now());
        }
        Ok(json!({
            "action": "announce",
            "info_hash": INFO_HASH,
            "peer_id": peer_id(self.id),
            "to_peer_id": message["peer_id"],
            "offer_id": offer_id,
            "answer": description("answer", self.id, offer_id),
        }))
    }

    /// Checks that an answer is intact, and the first to an offer of this viewer.
    fn accept_answer(&self, message: &Value) -> Result<()> {
        let mut state = self.audience.state.lock();
        let offer_id = message["offer_id"].as_str().unwrap_or_default();
        let Some(Offer { from, to: Some(to) }) = state.offers.remove(offer_id) else {
            bail!("unexpected message: {message}");
        };
        ensure!(from == self.id, "the answer to another viewer: {message}");
        ensure!(is_from(message, "answer", to, offer_id), "altered answer: {message}");
        state.answers += 1;
        state.connect(from, to);
        Ok(())
    }

    fn record_reply(&mut self, reply: &Value) {
        let mut state = self.audience.state.lock();
        let size = reply["incomplete"].as_u64().unwrap_or_default();
        state.smallest_swarm = Some(state.smallest_swarm.unwrap_or(size).min(size));
        match std::mem::replace(&mut self.link, Link::Up) {
            Link::Up => return,
            Link::Lost(since) => state.outages.push(since.elapsed()),
            Link::New => {}
        }
        if let Some(viewer) = state.viewers.get_mut(&self.id) {
            viewer.sockets += 1;
        }
    }

    fn record_loss(&mut self) {
        let mut state = self.audience.state.lock();
        let Some(viewer) = state.viewers.get_mut(&self.id) else { return };
        if self.link == Link::Up {
            viewer.sockets -= 1;
        }
        let now = Instant::now();
        if !matches!(self.link, Link::Lost(_)) {
            self.link = Link::Lost(now);
        }
        if viewer.sockets == 0 && viewer.alone_since.is_some() && viewer.deadline.take().is_some() {
            state.stranded += 1;
        }
        let loss = now - FLIGHT_TIME..now + state.detection_time;
        state.losses.push(loss);
    }
}

fn peer_id(id: ViewerId) -> String {
    format!("-PM0203-{id:012}")
}

fn is_from(message: &Value, kind: &str, sender: ViewerId, offer_id: &str) -> bool {
    message["peer_id"] == peer_id(sender) && message[kind] == description(kind, sender, offer_id)
}

/// Returns a session description of the size of Chromium's, which names its author and the offer.
fn description(kind: &str, author: ViewerId, offer_id: &str) -> Value {
    let fingerprint = ["A7"; 32].join(":");
    let sdp = format!(
        "v=0\r\no=- {offer_id} 2 IN IP4 127.0.0.1\r\ns=-\r\nt=0 0\r\na=group:BUNDLE 0\r\na=extmap-allow-mixed\r\n\
         a=msid-semantic: WMS\r\nm=application 9 UDP/DTLS/SCTP webrtc-datachannel\r\nc=IN IP4 0.0.0.0\r\n\
         a=candidate:1 1 udp 2113937151 {author:036}.local 50000 typ host generation 0 network-cost 999\r\n\
         a=candidate:2 1 udp 1677729535 203.0.113.77 50000 typ srflx raddr 0.0.0.0 rport 0 generation 0\r\n\
         a=ice-ufrag:{author:04}\r\na=ice-pwd:{offer_id:0>24}\r\na=fingerprint:sha-256 {fingerprint}\r\n\
         a=setup:actpass\r\na=mid:0\r\na=sctp-port:5000\r\na=max-message-size:262144\r\n"
    );
    json!({"type": kind, "sdp": sdp})
}
