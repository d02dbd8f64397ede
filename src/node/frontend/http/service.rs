//! Answers HTTP requests: announces, scrapes, and everything else.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::header::{ALLOW, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use hyper::{Method, Request, Response, StatusCode, Version};

use super::activity::Activity;
use super::body::ReplyBody;
use super::context::HttpContext;
use super::failure::Failure;
use super::forwarded::ProxyHeaderError;
use super::metrics::{Action, Outcome};
use crate::access::{Refusal, RequestKind};
use crate::partition::{jittered, summary};
use crate::router;
use tidings_common::clock::Pauses;
use tidings_common::telemetry::trace::{
    AnnounceSummary, BatchTimes, ErrorType, Parent, RequestTrace, TRACEPARENT, Transport, Unsampled, names::span,
};
use tidings_protocol::answered_by::{NODE_HEADER, PROBE_HEADER, REGION_HEADER};
use tidings_protocol::bencode::{self, RetryIn};
use tidings_protocol::query::{AnnounceQuery, ScrapeQuery, peer_id};
use tidings_protocol::{Announce, Event, Family, InfoHash, PeerAddr, Source};
use tidings_swarm::SAMPLED;

/// What `/` says to people who open it.
const WELCOME: &str = "This is a BitTorrent tracker. Put the URL of its /announce into a torrent.\n";
/// When a client may ask again if no owner could answer, or if it asks too often (BEP 31).
const RETRY_IN: RetryIn = RetryIn::Minutes(5);

/// Parsed once instead of with each request.
static PROBE: HeaderName = HeaderName::from_static(PROBE_HEADER);

/// What all requests of a connection share.
pub(super) struct Session {
    context: Arc<HttpContext>,
    /// The canonical address of the client, or of the proxy that is to name it.
    pub(super) peer: IpAddr,
    pub(super) behind_proxy: bool,
    pub(super) activity: Arc<Activity>,
    pauses: Arc<Pauses>,
}

/// An announce waited while this node was paused. Its client has asked another node since, and may have announced something
/// else there. Closing the connection lets a client that still waits ask again.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the announce waited while this node was paused")]
pub(super) struct Late;

impl Session {
    /// `peer` is `None` for a proxy at a Unix socket; `named` is the client of the whole connection, if a trusted proxy
    /// has named it.
    pub(super) fn new(
        context: Arc<HttpContext>,
        peer: Option<IpAddr>,
        named: Option<IpAddr>,
        activity: Arc<Activity>,
        pauses: Arc<Pauses>,
    ) -> Self {
        let is_proxy = peer.is_none_or(|peer| context.options.proxies.is_proxy(peer));
        let behind_proxy = named.is_none() && is_proxy;
        let peer = named.or(peer).unwrap_or(Ipv4Addr::LOCALHOST.into()).to_canonical();
        Self { context, peer, behind_proxy, activity, pauses }
    }

    pub(super) fn count(&self, action: Action, outcome: Outcome) {
        let family = if self.peer.is_ipv4() { Family::V4 } else { Family::V6 };
        self.context.metrics.count(family, action, outcome);
    }

    /// Answers one request.
    ///
    /// # Errors
    /// [`Late`], which closes the connection.
    pub(super) async fn handle(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<ReplyBody>, Late> {
        self.activity.touch();
        let uri = request.uri();
        let (path, query) = (uri.path(), uri.query().unwrap_or_default());
        let action = match path.strip_suffix('/').unwrap_or(path) {
            "/announce" => Action::Announce,
            "/scrape" => Action::Scrape,
            _ => Action::Other,
        };
        let mut response = match (request.method(), action) {
            // A HEAD changes nothing, so there is no announce to apply.
            (&Method::HEAD, Action::Announce | Action::Scrape) => {
                self.count(Action::Other, Outcome::Ok);
                text(Bytes::new())
            }
            (&Method::GET, Action::Announce) => {
                let received = self.context.answers.now();
                self.pauses.observe(received);
                if self.pauses.since(Duration::ZERO, received) {
                    self.count(action, Outcome::Late);
                    return Err(Late);
                }
                let announced = self.announce(query, request.headers(), received).await;
                let stale = matches!(announced, Ok((_, true)));
                let mut response = self.reply(action, announced.map(|(body, _)| ReplyBody::Whole(body)));
                if stale {
                    response.headers_mut().insert("x-tracker-stale", HeaderValue::from_static("true"));
                }
                response
            }
            (&Method::GET, Action::Scrape) => self.reply(action, self.scrape(query, request.headers()).await),
            (&Method::GET | &Method::HEAD, Action::Other) => match (path, self.context.statistics.get()) {
                ("/stats" | "/stats.json", Some(statistics)) => {
                    self.count(Action::Other, Outcome::Ok);
                    let pages = statistics().await;
                    let (kind, page) = match path {
                        "/stats" => ("text/html; charset=utf-8", &pages.html),
                        _ => ("application/json", &pages.json),
                    };
                    typed(kind, ReplyBody::Whole(page.clone()))
                }
                _ => self.other(path, query),
            },
            // How load balancers ask whether a server is there.
            (&Method::OPTIONS, _) => {
                self.count(Action::Other, Outcome::Ok);
                allowing(text(Bytes::new()))
            }
            _ => {
                self.count(action, Outcome::Invalid);
                allowing(status(StatusCode::METHOD_NOT_ALLOWED, "use GET\n"))
            }
        };
        if request.headers().get(&PROBE).is_some_and(|asked| asked == "1") {
            let [node, region] = self.context.options.answered_by.clone();
            response.headers_mut().insert(NODE_HEADER, node);
            response.headers_mut().insert(REGION_HEADER, region);
        }
        // See `request_line`: what follows a body cannot be trusted to be a request.
        if !request.body().is_end_stream() && request.version() < Version::HTTP_2 {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }

    /// A good reply as it is; a failure as a bencoded reason with status 200, because many clients show their user
    /// nothing but "tracker error" for any other status (trap 28).
    fn reply(&self, action: Action, result: Result<ReplyBody, Failure>) -> Response<ReplyBody> {
        let failure = match result {
            Ok(body) => {
                self.count(action, Outcome::Ok);
                return typed("text/plain", body);
            }
            Err(failure) => failure,
        };
        self.count(action, failure.outcome());
        let retry = matches!(failure.outcome(), Outcome::Unavailable | Outcome::Limited).then_some(RETRY_IN);
        let mut out = Vec::with_capacity(128);
        bencode::write_failure(&mut out, &failure.to_string(), retry);
        text(out.into())
    }

    fn other(&self, path: &str, query: &str) -> Response<ReplyBody> {
        let last = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        // People announce to the page that they found the tracker on (trap 32), or to a path of another tracker.
        if matches!(last, "announce" | "announce.php" | "scrape" | "scrape.php") || query.contains("info_hash=") {
            return self.reply(Action::Other, Err(Failure::WrongPath));
        }
        if path == "/" {
            self.count(Action::Other, Outcome::Ok);
            return text(Bytes::from_static(WELCOME.as_bytes()));
        }
        self.count(Action::Other, Outcome::Invalid);
        status(StatusCode::NOT_FOUND, "nothing is here; the tracker is at /announce\n")
    }

    /// The body of the reply, and whether it may be out of date.
    async fn announce(&self, query: &str, headers: &HeaderMap, received: Duration) -> Result<(Bytes, bool), Failure> {
        let (options, traces) = (&self.context.options, &self.context.traces);
        let text = query.as_bytes();
        let query = AnnounceQuery::parse(text)?;
        let seen = self.client(headers)?;
        let denied = self.admit(seen, &query.info_hash, || peer_id(text), headers.get(USER_AGENT), received)?;
        let mut trace = self.trace(headers, seen, received);
        let client = options.external.of(seen);
        if let Some(denied) = denied {
            if let Some(trace) = &mut trace {
                trace.fail(ErrorType::Forbidden);
            }
            return Err(denied);
        }
        let announce = Announce {
            info_hash: query.info_hash,
            peer: PeerAddr::new(client, query.port),
            event: query.event,
            seeder: query.seeder,
            num_want: match query.event {
                Event::Stopped => 0,
                _ => match query.num_want {
                    Some(number) => number.try_into().unwrap_or(u16::MAX).min(options.max_peers),
                    None => options.default_peers,
                },
            },
        };
        let sampled = trace.is_some();
        if let Some(trace) = &mut trace {
            trace.steps().step(span::ADMIT);
            trace.describe(&self.summary(&announce));
        }

        // Nothing has waited since, so the clock is not read again.
        let times = BatchTimes { received, handed: received, began: Duration::ZERO };
        let answer = self.context.router.announce_by_http(announce, trace, times).await;
        let answered = self.context.answers.now();
        if !sampled && traces.is_on() {
            let source = answer.as_ref().ok().map(|(reply, _)| reply.source);
            self.trace_unsampled(times, answered, &announce, seen, source);
        }
        let (reply, trace) = answer?;

        let mut out = Vec::new();
        let (source, stale) = (reply.source, reply.stale);
        let emergency = self.context.access.emergency();
        let interval = if stale { emergency.stale_interval(received) } else { emergency.interval(received) };
        let reply = bencode::AnnounceReply {
            counts: reply.counts,
            interval: jittered(interval, (self.context.random)()),
            min_interval: options.min_interval,
            external_ip: Some(client),
            peers: &reply.peers,
            compact: query.compact,
            warning: None,
            stale,
        };
        bencode::write_announce(&mut out, &reply);
        let context = trace.as_ref().map(|trace| trace.context());
        self.context.answers.http(announce.peer.family(), source, answered.saturating_sub(received), context);
        if let Some(trace) = trace {
            trace.finish_with(span::REPLY);
        }
        Ok((out.into(), stale))
    }

    /// Counts an announce and checks whether it may be served. Returns a refusal of its torrent or its program.
    fn admit(
        &self,
        client: IpAddr,
        info_hash: &InfoHash,
        peer_id: impl Fn() -> Option<[u8; 20]>,
        agent: Option<&HeaderValue>,
        received: Duration,
    ) -> Result<Option<Failure>, Refusal> {
        let access = &self.context.access;
        if (self.context.random)().is_multiple_of(SAMPLED as u32) {
            access.stats().count(client, peer_id().as_ref(), self.context.answers.clock().now());
        }
        let lists = access.lists();
        access.admit(&lists, RequestKind::Announce, client, received)?;
        if !access.admit_torrent(info_hash, client, received) {
            return Ok(Some(Failure::BusyTorrent));
        }
        if !lists.serve(peer_id) || agent.is_some_and(|agent| !lists.serve_agent(agent.as_bytes())) {
            return Ok(Some(Failure::DeniedClient));
        }
        Ok((!lists.permits(info_hash)).then_some(Failure::Denied))
    }

    /// The trace of an announce, if it is sampled or a probe has sent it.
    fn trace(&self, headers: &HeaderMap, client: IpAddr, received: Duration) -> Option<Box<RequestTrace>> {
        let traces = &self.context.traces;
        let parent =
            traces.trusts(client).then(|| headers.get(TRACEPARENT)?.to_str().ok().and_then(Parent::parse)).flatten();
        traces.start_announce(traces.sample(), parent, received, Transport::Http, client)
    }

    /// Traces an announce that was not sampled if it was slow or has failed, as far as the rate limit allows.
    fn trace_unsampled(
        &self,
        times: BatchTimes,
        answered: Duration,
        announce: &Announce,
        client: IpAddr,
        source: Option<Source>,
    ) {
        let traces = &self.context.traces;
        let why = source.map_or(Unsampled::Failed(ErrorType::Unavailable), |_| Unsampled::Slow);
        if (source.is_some() && !traces.is_slow(times.received, answered)) || !traces.allows_unsampled(answered) {
            return;
        }
        let summary = self.summary(announce);
        let trace = traces.record_unsampled(times, why, Transport::Http, Some(client), Some(&summary), None);
        if let (Some(source), Some(trace)) = (source, trace) {
            let (family, took) = (announce.peer.family(), answered.saturating_sub(times.received));
            self.context.answers.traced(Transport::Http, family, source, took, trace);
        }
    }

    /// What a trace shows of an announce.
    fn summary<'a>(&self, announce: &'a Announce) -> AnnounceSummary<'a> {
        let owners = self.context.router.owners();
        summary(announce, owners.partition(owners.hash(&announce.info_hash)))
    }

    async fn scrape(&self, query: &str, headers: &HeaderMap) -> Result<ReplyBody, Failure> {
        let mut hashes = ScrapeQuery::parse(query.as_bytes(), self.context.options.scrape_hashes)?.info_hashes;
        let client = self.client(headers)?;
        let lists = self.context.access.all_lists();
        self.context.access.admit(&lists, RequestKind::Scrape, client, self.context.answers.now())?;
        let family = if client.is_ipv4() { Family::V4 } else { Family::V6 };
        if hashes.is_empty() {
            return self.full_scrape(family).await;
        }
        hashes.retain(|hash| lists.permits(hash));
        let counts = self.context.router.scrape(family, &hashes).await?;
        let mut swarms = hashes.into_iter().zip(counts).collect();
        let mut out = Vec::new();
        bencode::write_scrape(&mut out, &mut swarms);
        Ok(ReplyBody::Whole(out.into()))
    }

    async fn full_scrape(&self, family: Family) -> Result<ReplyBody, Failure> {
        let start = self.context.full_scrape.as_ref().ok_or(Failure::NoFullScrape)?;
        if self.context.access.emergency().is_on(self.context.answers.now()) {
            return Err(router::FullScrapeError::Busy.into());
        }
        let mut batches = start(family).await?;
        let (activity, lists) = (self.activity.clone(), self.context.access.all_lists());
        let mut head = Vec::new();
        bencode::write_scrape_begin(&mut head);
        let mut state = Some(head);
        Ok(ReplyBody::Streamed(Box::new(move |cx| {
            // A client that still takes what it asked for is not idle.
            activity.touch();
            let Some(buffer) = &mut state else { return Poll::Ready(None) };
            let batch = ready!(batches.poll_recv(cx));
            let mut out = std::mem::take(buffer);
            match batch {
                Some(Ok(batch)) => {
                    let shown = batch.iter().filter(|(hash, _)| lists.permits(hash));
                    shown.for_each(|(hash, counts)| bencode::write_scrape_entry(&mut out, hash, counts));
                }
                Some(Err(unavailable)) => {
                    state = None;
                    return Poll::Ready(Some(Err(unavailable)));
                }
                None => {
                    bencode::write_scrape_end(&mut out);
                    state = None;
                }
            }
            Poll::Ready(Some(Ok(out.into())))
        })))
    }

    /// The canonical address of the client.
    fn client(&self, headers: &HeaderMap) -> Result<IpAddr, ProxyHeaderError> {
        if self.behind_proxy { self.context.options.proxies.proxied(headers) } else { Ok(self.peer) }
    }
}

fn text(body: Bytes) -> Response<ReplyBody> {
    typed("text/plain", ReplyBody::Whole(body))
}

fn status(code: StatusCode, body: &'static str) -> Response<ReplyBody> {
    let mut response = text(Bytes::from_static(body.as_bytes()));
    *response.status_mut() = code;
    response
}

fn allowing(mut response: Response<ReplyBody>) -> Response<ReplyBody> {
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
    response
}

fn typed(content_type: &'static str, body: ReplyBody) -> Response<ReplyBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
