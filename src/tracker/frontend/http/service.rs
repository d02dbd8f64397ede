//! HTTP request routing, and the announce and scrape handlers.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use hyper::body::{Body, Incoming};
use hyper::header::{ALLOW, CONNECTION, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, USER_AGENT};
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use tidings_common::clock::Pauses;
use tidings_protocol::answered_by::{NODE_HEADER, PROBE_HEADER, REGION_HEADER};
use tidings_protocol::bencode::{self, RetryIn};
use tidings_protocol::private::{Endpoint, Transfer, UserCounters, split_path};
use tidings_protocol::query::{AnnounceQuery, ScrapeQuery};
use tidings_protocol::{Announce, AnnounceReply, Event, Family, PeerAddr, health_check};
use tidings_swarm::SAMPLED;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{ErrorType, Parent, RequestTrace, TRACEPARENT, Transport};

use super::activity::Activity;
use super::body::ReplyBody;
use super::context::HttpContext;
use super::failure::Failure;
use super::forwarded::ProxyHeaderError;
use super::metrics::{HttpAction, HttpOutcome};
use super::site;
use crate::access::{Admission, ClientRequest, Freshness, Operation, RawAnnounce};
use crate::frontend::unbatched::UnbatchedAnnounce;
use crate::private::{ClientCertificate, Credential, Private, PrivateAnnounce, Served};
use crate::router::{self, Unavailable};

/// Body of `GET /`.
const WELCOME: &str = "This is a BitTorrent tracker. Its announce URL is /announce on this host.\n";
/// Retry delay for rate-limited requests and unavailable owners (BEP 31), in seconds. libtorrent ignores shorter ones.
/// It is spread, or the rejected torrents of a client would all return at once and be rejected again.
const RETRY_SECONDS: Range<u32> = 300..600;

/// Parsed once instead of with each request.
static PROBE: HeaderName = HeaderName::from_static(PROBE_HEADER);

/// Per-connection state.
pub(super) struct Session {
    context: Arc<HttpContext>,
    /// Canonical address of the client, or of the proxy if `behind_proxy` is set.
    pub(super) remote: IpAddr,
    /// The client address comes from a header of each request.
    pub(super) behind_proxy: bool,
    pub(super) activity: Arc<Activity>,
    /// Set by the handshake on the listener that requires one.
    pub(super) certificate: OnceLock<ClientCertificate>,
    pauses: Arc<Pauses>,
}

/// An announce was queued while this node was paused, and could overwrite a newer one sent to another node. Closing the
/// connection makes a client that is still waiting retry.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("announce expired while the node was paused")]
pub(super) struct Late;

impl Session {
    /// `remote` is `None` on a Unix socket. `proxied_client` is the source address in the PROXY protocol header.
    pub(super) fn new(
        context: Arc<HttpContext>,
        remote: Option<IpAddr>,
        proxied_client: Option<IpAddr>,
        activity: Arc<Activity>,
        pauses: Arc<Pauses>,
    ) -> Self {
        let is_proxy = remote.is_none_or(|remote| context.options.proxies.is_proxy(remote));
        let behind_proxy = proxied_client.is_none() && is_proxy;
        let remote = proxied_client.or(remote).unwrap_or(Ipv4Addr::LOCALHOST.into()).to_canonical();
        Self { context, remote, behind_proxy, activity, certificate: OnceLock::new(), pauses }
    }

    pub(super) fn count(&self, action: HttpAction, outcome: HttpOutcome) {
        self.context.metrics.count(Family::of(self.remote), action, outcome);
    }

    /// Handles one request. An error closes the connection.
    pub(super) async fn handle(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<ReplyBody>, Late> {
        self.activity.touch();
        let uri = request.uri();
        let (path, query) = (uri.path(), uri.query().unwrap_or_default());
        let action = match path.strip_suffix('/').unwrap_or(path) {
            "/announce" => HttpAction::Announce,
            "/scrape" => HttpAction::Scrape,
            _ => match self.context.private.as_ref().map(|private| (private, split_path(path.as_bytes()))) {
                Some((_, Some((Endpoint::Announce, _)))) => HttpAction::Announce,
                Some((_, Some((Endpoint::Scrape, _)))) => HttpAction::Scrape,
                Some((private, None)) if site::split(path).is_some() => {
                    return Ok(Box::pin(self.site_request(private, request)).await);
                }
                _ => HttpAction::Other,
            },
        };
        let mut response = match (request.method(), action) {
            // HEAD must have no side effects, so the announce is not applied.
            (&Method::HEAD, HttpAction::Announce | HttpAction::Scrape) => {
                self.count(HttpAction::Other, HttpOutcome::Ok);
                text(Bytes::new())
            }
            (&Method::GET, HttpAction::Announce) => {
                let received = self.context.announce_metrics.now();
                self.pauses.observe(received);
                if self.pauses.since(Duration::ZERO, received) {
                    self.count(action, HttpOutcome::Late);
                    return Err(Late);
                }
                let announced = self.announce(uri, request.headers(), received).await;
                let stale = matches!(announced, Ok((_, true)));
                let mut response = self.reply(action, announced.map(|(body, _)| ReplyBody::Full(body)));
                if stale {
                    response.headers_mut().insert("x-tidings-stale", HeaderValue::from_static("true"));
                }
                response
            }
            (&Method::GET, HttpAction::Scrape) => self.reply(action, self.scrape(uri, request.headers()).await),
            (&Method::GET | &Method::HEAD, HttpAction::Other) => match (path, self.context.statistics.get()) {
                ("/stats" | "/stats.json", Some(statistics)) => {
                    self.count(HttpAction::Other, HttpOutcome::Ok);
                    let pages = statistics().await;
                    let (kind, page) = match path {
                        "/stats" => ("text/html; charset=utf-8", &pages.html),
                        _ => ("application/json", &pages.json),
                    };
                    with_content_type(kind, ReplyBody::Full(page.clone()))
                }
                _ => self.fallback(path, query),
            },
            // Load balancer health checks.
            (&Method::OPTIONS, _) => {
                self.count(HttpAction::Other, HttpOutcome::Ok);
                with_allow_header(text(Bytes::new()))
            }
            _ => {
                self.count(action, HttpOutcome::Invalid);
                with_allow_header(status(StatusCode::METHOD_NOT_ALLOWED, "use GET\n"))
            }
        };
        if request.headers().get(&PROBE).is_some_and(|value| value == "1") {
            let [node, region] = self.context.options.answered_by.clone();
            response.headers_mut().insert(NODE_HEADER, node);
            response.headers_mut().insert(REGION_HEADER, region);
        }
        // `RepairedStream` does not parse bodies, so it loses track of request boundaries after one.
        if !request.body().is_end_stream() && request.version() < Version::HTTP_2 {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }

    async fn site_request(&self, private: &Private, request: Request<Incoming>) -> Response<ReplyBody> {
        // The site calls directly, even if its host is also a trusted proxy.
        let client = self.client(request.headers()).unwrap_or(self.remote);
        let must_close = !request.body().is_end_stream() && request.version() < Version::HTTP_2;
        let (code, body) = site::handle(private, client, request).await;
        self.count(HttpAction::Other, if code.is_success() { HttpOutcome::Ok } else { HttpOutcome::Invalid });
        let kind = if body.starts_with('{') { "application/json" } else { "text/plain" };
        let mut response = with_content_type(kind, ReplyBody::Full(body.into()));
        *response.status_mut() = code;
        if must_close {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    fn credential<'a>(&self, uri: &'a Uri) -> Credential<'a> {
        let in_url = || Credential::in_url(uri.path().as_bytes(), uri.query().unwrap_or_default().as_bytes());
        self.certificate.get().map_or_else(in_url, |certificate| Credential::Certificate(*certificate))
    }

    /// Counts the result and builds the response. Failures also use status 200, because many clients hide the failure
    /// reason for any other status (trap 28).
    fn reply(&self, action: HttpAction, result: Result<ReplyBody, Failure>) -> Response<ReplyBody> {
        let failure = match result {
            Ok(body) => {
                self.count(action, HttpOutcome::Ok);
                // Clients do not look at the type, and announce replies make up nearly all traffic.
                let is_announce = action == HttpAction::Announce;
                return if is_announce { Response::new(body) } else { with_content_type("text/plain", body) };
            }
            Err(failure) => failure,
        };
        self.count(action, failure.outcome());
        let retry = matches!(failure.outcome(), HttpOutcome::Unavailable | HttpOutcome::Limited).then(|| {
            let jitter = (u64::from((self.context.random)()) * RETRY_SECONDS.len() as u64) >> 32;
            RetryIn::Seconds(RETRY_SECONDS.start + jitter as u32)
        });
        let mut out = Vec::with_capacity(128);
        bencode::write_failure(&mut out, &failure.to_string(), retry);
        text(out.into())
    }

    fn fallback(&self, path: &str, query: &str) -> Response<ReplyBody> {
        let last = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        // Torrents often list the tracker's web page (trap 32) or the path of other tracker software.
        if matches!(last, "announce" | "announce.php" | "scrape" | "scrape.php") || query.contains("info_hash=") {
            let failure = self.context.private.as_ref().map_or(Failure::WrongPath, |_| Failure::WrongPrivatePath);
            return self.reply(HttpAction::Other, Err(failure));
        }
        if path == "/" {
            self.count(HttpAction::Other, HttpOutcome::Ok);
            return text(Bytes::from_static(WELCOME.as_bytes()));
        }
        self.count(HttpAction::Other, HttpOutcome::Invalid);
        status(StatusCode::NOT_FOUND, "not found; the announce endpoint is /announce\n")
    }

    /// Returns the reply body and whether it is stale.
    async fn announce(&self, uri: &Uri, headers: &HeaderMap, received: Duration) -> Result<(Bytes, bool), Failure> {
        let HttpContext { options, announce_metrics, access, random, private, .. } = &*self.context;
        let (text, user_agent) = (uri.query().unwrap_or_default(), headers.get(USER_AGENT).map(HeaderValue::as_bytes));
        let raw = RawAnnounce::Http { query: text.as_bytes(), user_agent };
        let query = AnnounceQuery::parse(text.as_bytes())?;
        let client = self.client(headers)?;
        if random().is_multiple_of(SAMPLED as u32) {
            access.stats().count(client, raw.peer_id().as_ref(), announce_metrics.clock().now());
        }

        let operation = Operation::Announce { info_hash: &query.info_hash, event: query.event, raw };
        let request = ClientRequest { ip: client, operation };
        let admitted = Admission::new(access, received).check(&request).inspect_err(|rejection| {
            if !rejection.is_flood_control()
                && let Some(mut trace) = self.sample_trace(headers, client, received)
            {
                trace.fail(ErrorType::Forbidden);
            }
        });
        let external_ip = options.external.translate(client);
        let announce = health_check::anonymize(Announce {
            info_hash: query.info_hash,
            peer: PeerAddr::new(external_ip, query.port),
            event: query.event,
            seeder: query.seeder,
            num_want: match query.event {
                Event::Stopped => 0,
                _ => match query.num_want {
                    Some(number) => number.try_into().unwrap_or(u16::MAX).min(options.max_peers),
                    None => options.default_peers,
                },
            },
        });
        let route = |user| self.route(announce, user, headers, client, received);
        let served = match private.as_ref().filter(|_| !health_check::is_reserved(&announce.info_hash)) {
            None => {
                admitted?;
                Served::public(route(None).await?)
            }
            Some(private) => {
                let host =
                    uri.authority().map(|it| it.as_str().as_bytes()).or(headers.get(HOST).map(|it| it.as_bytes()));
                let permit = private.authorize(&PrivateAnnounce {
                    announce: &announce,
                    ip: client,
                    credential: self.credential(uri),
                    transfer: Transfer::from_query(text.as_bytes()),
                    url: [host.unwrap_or_default(), uri.path().as_bytes()],
                    agent: Some(user_agent.unwrap_or_default()),
                    rejection: admitted.err(),
                })?;
                Box::pin(permit.serve(route)).await?
            }
        };
        let empty = || (AnnounceReply::empty(announce.peer.family()), Vec::new(), None);
        let (reply, ipv4_peers, trace) = served.reply.unwrap_or_else(empty);

        let mut out = Vec::new();
        let stale = reply.stale;
        // A warning means that the client has been kept out of the swarm, so it should ask again soon.
        let freshness = Freshness::of(stale || served.warning.is_some(), &announce, &reply.peers.compact);
        let interval = access.emergency().intervals(received).choose(freshness, random());
        let reply = bencode::AnnounceReply {
            counts: reply.counts,
            interval,
            // Clients wait for the longer of the two.
            min_interval: options.min_interval.min(interval),
            external_ip: Some(external_ip),
            peers: &reply.peers,
            ipv4_peers: &ipv4_peers,
            compact: query.compact,
            tracker_id: served.tracker_id.as_deref(),
            warning: served.warning,
            stale,
        };
        bencode::write_announce(&mut out, &reply);
        if let Some(trace) = trace {
            trace.finish_with(span::REPLY);
        }
        Ok((out.into(), stale))
    }

    /// Sends an announce to its swarm. Returns the reply, further IPv4 peers for an IPv6 client, and the open trace.
    async fn route(
        &self,
        announce: Announce,
        user: Option<Box<UserCounters>>,
        headers: &HeaderMap,
        client: IpAddr,
        received: Duration,
    ) -> Result<(AnnounceReply, Vec<u8>, Option<Box<RequestTrace>>), Unavailable> {
        let (HttpContext { router, traces, announce_metrics, .. }, transport) = (&*self.context, Transport::Http);
        let request = UnbatchedAnnounce { router, traces, announce_metrics, transport, client, received, announce };
        let routed = request.route(user, self.sample_trace(headers, client, received));
        // aria2 1.37, Transmission 3 and rtorrent 0.9 announce only over IPv6 if they can, but connect to IPv4 peers.
        let (routed, mut ipv4_peers) = match announce.peer.family() {
            Family::V6 if announce.num_want > 0 => join(routed, Box::pin(router.ipv4_peers(&announce))).await,
            _ => (routed.await, Vec::new()),
        };
        let (mut reply, trace) = routed?;
        if !ipv4_peers.is_empty() {
            share_num_want(announce.num_want.into(), &mut ipv4_peers, &mut reply.peers.compact);
        }
        Ok((reply, ipv4_peers, trace))
    }

    /// Starts a trace if the announce is sampled, or carries the trace context of a trusted probe.
    fn sample_trace(&self, headers: &HeaderMap, client: IpAddr, received: Duration) -> Option<Box<RequestTrace>> {
        let traces = &self.context.traces;
        let parent =
            traces.trusts(client).then(|| headers.get(TRACEPARENT)?.to_str().ok().and_then(Parent::parse)).flatten();
        traces.start_announce(traces.sample(), parent, received, Transport::Http, client)
    }

    async fn scrape(&self, uri: &Uri, headers: &HeaderMap) -> Result<ReplyBody, Failure> {
        let query = uri.query().unwrap_or_default();
        let mut hashes = ScrapeQuery::parse(query.as_bytes(), self.context.options.max_scrape_hashes)?.info_hashes;
        let client = self.client(headers)?;
        let family = Family::of(client);
        let is_full_scrape = hashes.is_empty();
        {
            let admission = Admission::new(&self.context.access, self.context.announce_metrics.now());
            admission.check(&ClientRequest { ip: client, operation: Operation::Scrape })?;
            hashes.retain(|hash| admission.lists().permits(hash));
        }
        match self.context.private.as_ref() {
            Some(_) if is_full_scrape => return Err(Failure::FullScrapeDisabled),
            Some(private) => private.authorize_scrape(self.credential(uri), client, &mut hashes)?,
            None if is_full_scrape => return self.full_scrape(family).await,
            None => {}
        }
        let counts = self.context.router.scrape(family, &hashes).await?;
        let mut swarms = hashes.into_iter().zip(counts).collect();
        let mut out = Vec::new();
        bencode::write_scrape(&mut out, &mut swarms);
        Ok(ReplyBody::Full(out.into()))
    }

    async fn full_scrape(&self, family: Family) -> Result<ReplyBody, Failure> {
        let start = self.context.full_scrape.as_ref().ok_or(Failure::FullScrapeDisabled)?;
        if self.context.access.emergency().is_on(self.context.announce_metrics.now()) {
            return Err(router::FullScrapeError::Busy.into());
        }
        let mut batches = start(family).await?;
        let (activity, lists) = (self.activity.clone(), self.context.access.all_lists());
        let mut head = Vec::new();
        bencode::write_scrape_begin(&mut head);
        let mut state = Some(head);
        Ok(ReplyBody::Streamed(Box::new(move |cx| {
            // A client that is still reading the response is not idle.
            activity.touch();
            let Some(buffer) = &mut state else { return Poll::Ready(None) };
            let batch = ready!(batches.poll_recv(cx));
            let mut out = std::mem::take(buffer);
            match batch {
                Some(Ok(batch)) => {
                    let visible = batch.iter().filter(|(hash, _)| lists.permits(hash));
                    visible.for_each(|(hash, counts)| bencode::write_scrape_entry(&mut out, hash, counts));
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
        if self.behind_proxy { self.context.options.proxies.client_ip(headers) } else { Ok(self.remote) }
    }
}

/// Truncates two compact peer lists to `num_want` peers in total. Each family gets half, plus what the other leaves.
fn share_num_want(num_want: usize, ipv4: &mut Vec<u8>, ipv6: &mut Vec<u8>) {
    let ipv4_count = ipv4.len() / Family::V4.stride();
    let ipv6_count = (ipv6.len() / Family::V6.stride()).min(num_want - ipv4_count.min(num_want / 2));
    ipv6.truncate(ipv6_count * Family::V6.stride());
    ipv4.truncate(ipv4_count.min(num_want - ipv6_count) * Family::V4.stride());
}

fn text(body: Bytes) -> Response<ReplyBody> {
    with_content_type("text/plain", ReplyBody::Full(body))
}

fn status(code: StatusCode, body: &'static str) -> Response<ReplyBody> {
    let mut response = text(Bytes::from_static(body.as_bytes()));
    *response.status_mut() = code;
    response
}

fn with_allow_header(mut response: Response<ReplyBody>) -> Response<ReplyBody> {
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
    response
}

fn with_content_type(content_type: &'static str, body: ReplyBody) -> Response<ReplyBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
