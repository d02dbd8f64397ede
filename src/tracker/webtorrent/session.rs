//! The protocol state of one WebSocket. It performs no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ipnet::IpNet;
use tidings_config::MAX_SCRAPE_HASHES;
use tidings_protocol::webtorrent::{self, Announce, Answer, Id, ParseError, Relayed};
use tidings_protocol::{Counts, Event, Family, PeerAddr, Source, health_check};
use tidings_swarm::{Limit, SAMPLED};
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::{BatchTimes, Caller, Parent, Transport};

use super::WebTorrent;
use super::outbox::WebTorrentOutbox;
use super::pending_offers::{Origin, Pair, PendingOffers};
use super::quota::TooManySockets;
use super::registry::PeerIdInUse;
use super::relay::{Arrival, Delivery, Inbox, Signal, SignalKind};
use super::requests::{Response, WebTorrentExchange};
use crate::access::{Access, Admission, ClientRequest, Freshness, Operation, RawAnnounce, Rejection};
use crate::outcomes::{Request, TraceSlot};
use crate::partition::{ANSWERS_PER_ANNOUNCE, PeerKey, Registration, SocketId};
use crate::router::Unavailable;

/// Maximum peers per socket.
const MAX_PEERS: usize = 10_000;
/// Maximum peers per socket in one swarm. The clients of one web page share a socket.
const MAX_SWARM_PEERS: usize = 4;
/// Maximum requests per socket that wait for owners.
const MAX_IN_FLIGHT: usize = 32;
/// Ratio of `announce.interval` to the interval of WebRTC peers, which meet others only when either announces.
const INTERVAL_DIVISOR: u32 = 6;
/// The shortest interval that libtorrent 2.1.1 honours, in seconds.
const SHORT_INTERVAL: u32 = 60;
/// Shortest time between two searches for expired peers and offers.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum characters of a parser's error in a reply.
const MAX_CAUSE: usize = 200;

const PEER_ID_IN_USE: &str = "another connection uses this peer id for this torrent";

/// What the upgrade request has said about a client.
pub(crate) struct Client {
    pub(crate) caller: Caller,
    /// The network that counts as one client in limits.
    pub(crate) host: IpNet,
    pub(crate) user_agent: Option<Box<[u8]>>,
    /// Only browsers send `Origin`.
    pub(crate) is_browser: bool,
    /// The trace context of a trusted probe.
    pub(crate) parent: Option<Parent>,
}

/// The client sent something that cannot be answered, so its socket must be closed.
pub(crate) struct Unintelligible;

/// The peers of one socket, which leave their swarms when this is dropped.
pub(crate) struct WebTorrentSession {
    tracker: Arc<WebTorrent>,
    access: Arc<Access>,
    client: Client,
    socket: SocketId,
    inbox: Arc<Inbox>,
    outbox: WebTorrentOutbox,
    peers: BTreeMap<PeerKey, Peer>,
    offers: PendingOffers,
    /// An uptime.
    next_expiry: Duration,
    in_flight: FuturesUnordered<BoxFuture<'static, (WebTorrentExchange, Response)>>,
}

/// A peer of this socket. Times are uptimes.
struct Peer {
    /// From the last reply, for replies that the client has not asked for.
    counts: Counts,
    seeder: bool,
    /// Offers since its last announce.
    offers: u8,
    announced: Duration,
    /// Seconds from then until its next announce.
    interval: u32,
}

impl Peer {
    fn next_announce(&self) -> Duration {
        self.announced + Duration::from_secs(self.interval.into())
    }

    /// libtorrent never sends `stopped`, so a removed torrent shows only by its missing announces.
    fn expires(&self) -> Duration {
        self.next_announce() + Duration::from_secs(u64::from(self.interval + SHORT_INTERVAL))
    }
}

/// Why a peer is not stored.
enum Exclusion {
    Limit(Limit),
    PeerIdInUse,
}

impl WebTorrentSession {
    pub(crate) fn open(tracker: Arc<WebTorrent>, access: Arc<Access>, client: Client) -> Result<Self, TooManySockets> {
        tracker.quota.add_socket(client.host)?;
        let (socket, inbox) = tracker.relay.open();
        Ok(Self {
            tracker,
            access,
            client,
            socket,
            inbox,
            outbox: WebTorrentOutbox::default(),
            peers: BTreeMap::new(),
            offers: PendingOffers::default(),
            next_expiry: Duration::ZERO,
            in_flight: FuturesUnordered::new(),
        })
    }

    /// Whether to read further messages. [`Self::advance`] makes room for them.
    pub(crate) fn is_ready(&self) -> bool {
        self.in_flight.len() < MAX_IN_FLIGHT
    }

    /// Handles a message from the client.
    pub(crate) fn receive(&mut self, message: &str) -> Result<(), Unintelligible> {
        let now = self.tracker.outcomes.now();
        match webtorrent::parse_request(message) {
            Ok(webtorrent::Request::Announce(announce)) => self.announce(announce, now),
            Ok(webtorrent::Request::Answer(answer)) => self.answer(&answer, now),
            Ok(webtorrent::Request::Scrape(info_hashes)) => self.scrape(info_hashes, now),
            Err(error) => return self.reject(&error, now),
        }
        Ok(())
    }

    /// Collects the replies of owners and the signals of other peers, and wakes the task when there are more. Returns
    /// whether an offer has arrived. Call it at least twice a minute, so that peers expire.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_>) -> bool {
        while let Poll::Ready(Some((exchange, response))) = self.in_flight.poll_next_unpin(cx) {
            self.respond(exchange, response);
        }
        let now = self.tracker.outcomes.now();
        if now >= self.next_expiry {
            self.expire(now);
        }
        let mut has_offer = false;
        for Arrival { signal, from_node, trace } in self.inbox.take(cx) {
            let kind = signal.kind;
            let origin =
                Origin { node: from_node, socket: signal.from_socket, trace: trace.as_ref().map(|it| it.context()) };
            let delivery = self.pass_on(signal, origin, now);
            self.tracker.relay.record(kind, delivery, trace);
            has_offer |= kind == SignalKind::Offer;
        }
        has_offer
    }

    /// Returns the next message for the client.
    pub(crate) fn next_message(&mut self) -> Option<String> {
        self.outbox.pop()
    }

    /// Removes the peers that no longer announce, and the offers that were not answered.
    fn expire(&mut self, now: Duration) {
        self.next_expiry = now + EXPIRY_INTERVAL;
        self.offers.expire(now);
        let expired = self.peers.iter().filter(|(_, peer)| peer.expires() <= now).map(|(key, _)| *key).collect();
        self.remove(expired);
    }

    /// Ends the session, and returns the messages that bring the client back early. libtorrent 2.1.1 would otherwise
    /// reconnect only for its next regular announce.
    pub(crate) fn into_farewell(self) -> Vec<String> {
        let reply =
            |(key, peer): (&PeerKey, &Peer)| webtorrent::announce_reply(key.info_hash, &peer.counts, SHORT_INTERVAL);
        self.peers.iter().map(reply).collect()
    }

    /// Records a message that the WebSocket layer has refused.
    pub(crate) fn count_malformed(&self) {
        self.begin(Request::other(Action::Other, self.client.caller, self.tracker.outcomes.now()), false)
            .abandon(Reason::Malformed);
    }

    /// `may_sample` is whether head sampling applies to the request.
    fn begin(&self, request: Request, may_sample: bool) -> WebTorrentExchange {
        let outcomes = &self.tracker.outcomes;
        let chosen = may_sample && outcomes.traces().sample();
        let trace = if chosen || self.client.parent.is_some() || outcomes.watches.any(request.times.received) {
            outcomes.sample(&request, chosen, self.client.parent)
        } else {
            TraceSlot::Unsampled
        };
        WebTorrentExchange::new(self.tracker.clone(), request, Family::of(self.client.caller.ip), trace)
    }

    /// Returns the announce interval in seconds.
    fn interval(&self, now: Duration) -> u32 {
        let random = (self.tracker.random)() as u32;
        let interval = self.access.emergency().intervals(now).choose(Freshness::Fresh, random);
        (interval / INTERVAL_DIVISOR).max(SHORT_INTERVAL)
    }

    fn reject(&mut self, error: &ParseError, now: Duration) -> Result<(), Unintelligible> {
        let Some(info_hash) = error.info_hash else {
            self.count_malformed();
            return Err(Unintelligible);
        };
        // With its torrent, so that a lookup finds it.
        let peer = PeerAddr::new(self.client.caller.ip, 0);
        let summary = tidings_protocol::Announce {
            info_hash: info_hash.into(),
            peer,
            event: Event::None,
            seeder: false,
            num_want: 0,
        };
        self.begin(Request::announce(self.client.caller, summary, BatchTimes::at(now)), false)
            .abandon(Reason::Malformed);
        let cause: String = error.to_string().chars().take(MAX_CAUSE).collect();
        self.outbox.push(webtorrent::announce_failure(info_hash, &cause, self.interval(now)));
        Ok(())
    }

    fn announce(&mut self, mut announce: Announce, now: Duration) {
        let Announce { info_hash, peer_id, event, seeder, .. } = announce;
        let key = PeerKey { info_hash, peer_id };
        let ip = self.client.caller.ip;
        // Anyone may use these swarms, even with an allow list.
        if health_check::is_reserved(&info_hash.into()) {
            announce.offers.clear();
        }
        if (self.tracker.random)().is_multiple_of(SAMPLED as u64) {
            self.access.stats().count(ip, Some(&peer_id.0), self.tracker.outcomes.clock().now());
        }
        let raw = RawAnnounce::WebSocket { peer_id: &peer_id.0, user_agent: self.client.user_agent.as_deref() };
        let operation = Operation::Announce { info_hash: &info_hash.into(), event, raw };
        let admitted = Admission::new(&self.access, now).check(&ClientRequest { ip, operation });

        let num_want = announce.offers.len() as u16;
        let peer = PeerAddr::new(ip, 0);
        let summary = tidings_protocol::Announce { info_hash: info_hash.into(), peer, event, seeder, num_want };
        let request = Request::announce(self.client.caller, summary, BatchTimes::at(now));
        let mut exchange = self.begin(request, admitted.is_ok());
        // A peer that has been banned since its last announce must not go on receiving offers.
        let is_banned =
            matches!(admitted, Err(Rejection::BlockedNetwork | Rejection::BlockedClient | Rejection::DeniedTorrent));
        if event == Event::Stopped || is_banned {
            self.remove(vec![key]);
        }
        let interval = self.interval(now);
        if let Err(rejection) = admitted {
            self.outbox.push(webtorrent::announce_failure(info_hash, rejection.message(), interval));
            exchange.abandon(rejection.reason());
            return;
        }
        let stored = if event == Event::Stopped { Ok(()) } else { self.store(key, seeder, interval, now) };
        match stored {
            Ok(()) => self.in_flight.push(Box::pin(exchange.announce(announce, self.socket))),
            Err(Exclusion::PeerIdInUse) => {
                self.respond(exchange, Response::Announce { key, result: Err(Reason::PeerIdInUse) });
            }
            Err(Exclusion::Limit(limit)) => {
                let (warning, text) = match limit {
                    Limit::Host => (Reason::HostLimit, "too many torrents or peers from your address"),
                    Limit::Node | Limit::Swarm => (Reason::StoreFull, "the tracker is full, try again later"),
                };
                self.outbox.push(webtorrent::announce_failure(info_hash, text, interval));
                exchange.warn(warning);
                exchange.finish(Source::Owner);
            }
        }
    }

    fn store(&mut self, key: PeerKey, seeder: bool, interval: u32, now: Duration) -> Result<(), Exclusion> {
        let counts = self.peers.get(&key).map(|known| known.counts);
        if counts.is_none() {
            self.make_room_in_swarm(key.info_hash);
            if self.peers.len() >= MAX_PEERS {
                return Err(Exclusion::Limit(Limit::Host));
            }
            self.tracker.quota.add_peer(self.client.host, key.info_hash).map_err(Exclusion::Limit)?;
        }
        let since = self.tracker.outcomes.clock().now().wall_millis;
        if let Err(PeerIdInUse) = self.tracker.registry.insert(Registration { key, socket: self.socket, seeder, since })
        {
            // Only a new peer can meet a rival.
            self.tracker.quota.remove_peer(self.client.host, key.info_hash);
            return Err(Exclusion::PeerIdInUse);
        }
        self.peers
            .insert(key, Peer { counts: counts.unwrap_or_default(), seeder, offers: 0, announced: now, interval });
        Ok(())
    }

    /// libtorrent takes a new peer id whenever a torrent is added again, so the peer that announced first gives way.
    fn make_room_in_swarm(&mut self, info_hash: Id) {
        let with_id = |byte| PeerKey { info_hash, peer_id: Id([byte; 20]) };
        let own = self.peers.range(with_id(u8::MIN)..=with_id(u8::MAX));
        if own.clone().count() >= MAX_SWARM_PEERS
            && let Some((oldest, _)) = own.min_by_key(|(_, peer)| peer.announced)
        {
            self.remove(vec![*oldest]);
        }
    }

    /// Ignores keys that are not this socket's.
    fn remove(&mut self, mut keys: Vec<PeerKey>) {
        keys.retain(|key| self.peers.remove(key).is_some());
        for key in &keys {
            self.tracker.quota.remove_peer(self.client.host, key.info_hash);
        }
        self.tracker.registry.remove(keys);
    }

    /// Needs no admission: the announce that made the offer has paid for one answer.
    fn answer(&mut self, answer: &Answer, now: Duration) {
        let Answer { info_hash, peer_id, to_peer_id, .. } = *answer;
        let pair = Pair { own: PeerKey { info_hash, peer_id }, offerer: to_peer_id };
        let Some(origin) = self.offers.take(&pair, now).filter(|_| self.peers.contains_key(&pair.own)) else {
            let mut exchange = self.begin(Request::other(Action::Other, self.client.caller, now), false);
            exchange.abandon(Reason::UnexpectedAnswer);
            return;
        };
        let signal = Signal {
            kind: SignalKind::Answer,
            to: PeerKey { info_hash, peer_id: to_peer_id },
            to_socket: origin.socket,
            from_peer_id: peer_id,
            from_socket: self.socket,
            text: Relayed::new(info_hash, peer_id).answer(answer.offer_id, &answer.sdp),
        };
        self.tracker.relay.send([(origin.node, signal)], origin.trace);
        let family = Family::of(self.client.caller.ip);
        self.tracker.outcomes.count(Transport::WebSocket, family, Action::Other, Reason::Served, 1);
    }

    fn scrape(&mut self, mut info_hashes: Vec<Id>, now: Duration) {
        let mut exchange = self.begin(Request::other(Action::Scrape, self.client.caller, now), false);
        let admission = Admission::new(&self.access, now);
        let request = ClientRequest { ip: self.client.caller.ip, operation: Operation::Scrape };
        let (reason, text) = match admission.check(&request) {
            Err(rejection) => (rejection.reason(), rejection.message()),
            Ok(_) if info_hashes.is_empty() => (Reason::FullScrape, "full scrape is disabled"),
            Ok(_) if info_hashes.len() > MAX_SCRAPE_HASHES => (Reason::Malformed, "too many info hashes"),
            Ok(_) => {
                info_hashes.retain(|info_hash| admission.lists().permits(&(*info_hash).into()));
                self.in_flight.push(Box::pin(exchange.scrape(info_hashes)));
                return;
            }
        };
        self.outbox.push(webtorrent::scrape_failure(text));
        exchange.abandon(reason);
    }

    fn respond(&mut self, mut exchange: WebTorrentExchange, response: Response) {
        let (message, result) = match response {
            Response::Announce { key, result: Ok((counts, source)) } => {
                let interval = match self.peers.get_mut(&key) {
                    Some(peer) => {
                        peer.counts = counts;
                        peer.interval
                    }
                    None => self.interval(self.tracker.outcomes.now()),
                };
                (webtorrent::announce_reply(key.info_hash, &counts, interval), Ok(source))
            }
            // The other connection may be this client's previous one, which is about to time out.
            Response::Announce { key, result: Err(Reason::PeerIdInUse) } => {
                self.remove(vec![key]);
                (webtorrent::announce_failure(key.info_hash, PEER_ID_IN_USE, SHORT_INTERVAL), Err(Reason::PeerIdInUse))
            }
            // The peer stays, and is registered as soon as an owner responds.
            Response::Announce { key, result: Err(reason) } => {
                (webtorrent::announce_failure(key.info_hash, &Unavailable.to_string(), SHORT_INTERVAL), Err(reason))
            }
            Response::Scrape(Ok(swarms)) => (webtorrent::scrape_reply(swarms), Ok(Source::Owner)),
            Response::Scrape(Err(reason)) => (webtorrent::scrape_failure(&Unavailable.to_string()), Err(reason)),
        };
        let is_queued = self.outbox.push(message);
        match result {
            Ok(source) if is_queued => exchange.finish(source),
            Ok(_) => exchange.abandon(Reason::Cancelled),
            Err(reason) => exchange.abandon(reason),
        }
    }

    /// Queues a signal for the client.
    fn pass_on(&mut self, signal: Signal, origin: Origin, now: Duration) -> Delivery {
        let Some(peer) = self.peers.get_mut(&signal.to) else { return Delivery::Gone };
        if !self.outbox.has_room_for_signal() {
            return Delivery::QueueFull;
        }
        if signal.kind == SignalKind::Answer {
            self.outbox.push(signal.text);
            return Delivery::Delivered;
        }
        if !self.offers.add(Pair { own: signal.to, offerer: signal.from_peer_id }, origin, now) {
            return Delivery::QueueFull;
        }
        self.outbox.push(signal.text);
        peer.offers = peer.offers.saturating_add(1);
        // A lone libtorrent seeder would ignore all further newcomers until its next announce.
        let is_exhausted = peer.offers == ANSWERS_PER_ANNOUNCE + 1 && peer.seeder && !self.client.is_browser;
        if is_exhausted && peer.next_announce() > now + Duration::from_secs(SHORT_INTERVAL.into()) {
            self.outbox.push(webtorrent::announce_reply(signal.to.info_hash, &peer.counts, SHORT_INTERVAL));
        }
        Delivery::Delivered
    }
}

impl Drop for WebTorrentSession {
    fn drop(&mut self) {
        self.tracker.relay.close(self.socket);
        self.remove(self.peers.keys().copied().collect());
        self.tracker.quota.remove_socket(self.client.host);
    }
}
