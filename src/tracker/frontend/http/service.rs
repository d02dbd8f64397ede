//! HTTP request routing, and the announce and scrape handlers.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use hyper::body::{Body, Incoming};
use hyper::header::{
    ALLOW, CONNECTION, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN, SEC_WEBSOCKET_ACCEPT, UPGRADE,
    USER_AGENT,
};
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use parking_lot::Mutex;
use tidings_common::clock::Pauses;
use tidings_config::MAX_SCRAPE_HASHES;
use tidings_protocol::answered_by::{NODE_HEADER, PROBE_HEADER, REGION_HEADER};
use tidings_protocol::bencode::{self, RetryIn};
use tidings_protocol::private::{Endpoint, split_path};
use tidings_protocol::query::{AnnounceQuery, ScrapeQuery};
use tidings_protocol::{Announce, AnnounceReply, Event, Family, health_check};
use tidings_swarm::SAMPLED;
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::{BatchTimes, Caller, Parent, TRACEPARENT, Transport};

use super::activity::Activity;
use super::body::ReplyBody;
use super::context::HttpContext;
use super::failure::Failure;
use super::forwarded::ProxyHeaderError;
use super::{site, websocket};
use crate::access::{Admission, ClientRequest, Freshness, Operation, RawAnnounce};
use crate::frontend::exchange::Exchange;
use crate::outcomes::{self, TraceSlot};
use crate::private::{Channel, ClientCertificate, Credential, Permit, Private, PrivateAnnounce, Refusal};
use crate::router;
use crate::webtorrent::{self, WebTorrent, WebTorrentSession};

/// Body of `GET /`.
const WELCOME: &str = "This is a BitTorrent tracker. Its announce URL is /announce on this host.\n";
/// Retry delay for rate-limited requests and unavailable owners (BEP 31), in seconds. libtorrent ignores shorter ones.
/// It is spread, or the rejected torrents of a client would all return at once and be rejected again.
const RETRY_SECONDS: Range<u32> = 300..600;

/// Parsed once instead of with each request.
static PROBE: HeaderName = HeaderName::from_static(PROBE_HEADER);
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Headers with which proxies and CDNs pass on a client's address.
const FORWARDING_HEADERS: [&str; 5] =
    ["x-forwarded-for", "forwarded", "x-real-ip", "cf-connecting-ip", "true-client-ip"];

/// Per-connection state.
pub(super) struct Session {
    context: Arc<HttpContext>,
    /// Canonical address of the client, or of the proxy if `behind_proxy` is set.
    pub(super) remote: IpAddr,
    /// The client address comes from a header of each request.
    pub(super) behind_proxy: bool,
    pub(super) activity: Arc<Activity>,
    pub(super) is_tls: AtomicBool,
    /// `remote` comes from a PROXY header.
    has_proxy_header: bool,
    /// Set by the handshake on the listener that requires one.
    pub(super) certificate: OnceLock<ClientCertificate>,
    /// Set by the response that turns the connection into a WebSocket.
    pub(super) upgraded: Mutex<Option<Box<WebTorrentSession>>>,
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
        Self {
            context,
            remote,
            behind_proxy,
            activity,
            is_tls: AtomicBool::new(false),
            has_proxy_header: proxied_client.is_some(),
            certificate: OnceLock::new(),
            upgraded: Mutex::new(None),
            pauses,
        }
    }

    fn count(&self, action: Action, reason: Reason) {
        self.context.outcomes.count(Transport::Http, Family::of(self.remote), action, reason, 1);
    }

    /// Records a request that is not served, and is not a valid announce.
    pub(super) fn turn_down(&self, action: Action, client: IpAddr, reason: Reason) {
        let outcomes = &self.context.outcomes;
        let request = outcomes::Request::other(action, self.caller(client, None), outcomes.now());
        outcomes.abandon(&request, reason, outcomes.sample(&request, false, None));
    }

    fn caller(&self, ip: IpAddr, user: Option<u32>) -> Caller {
        Caller { transport: Transport::Http, ip, is_tls: self.is_tls.load(Relaxed), user }
    }

    /// Handles one request. An error closes the connection.
    pub(super) async fn handle(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<ReplyBody>, Late> {
        self.activity.touch();
        let uri = request.uri();
        let (path, query) = (uri.path(), uri.query().unwrap_or_default());
        let action = match path.strip_suffix('/').unwrap_or(path) {
            "/announce" => Action::Announce,
            "/scrape" => Action::Scrape,
            _ => match (split_path(path.as_bytes()), &self.context.private) {
                (Some((Endpoint::Announce, _)), _) => Action::Announce,
                (Some((Endpoint::Scrape, _)), _) => Action::Scrape,
                (None, Some(private)) if site::split(path).is_some() => {
                    return Ok(Box::pin(self.site_request(private, request)).await);
                }
                (None, _) => Action::Other,
            },
        };
        let mut response = match (request.method(), action) {
            // HEAD must have no side effects, so the announce is not applied.
            (&Method::HEAD, Action::Announce | Action::Scrape) => {
                self.count(Action::Other, Reason::Served);
                text(Bytes::new())
            }
            (&Method::GET, _)
                if let Some(tracker) = &self.context.webtorrent
                    && (action == Action::Announce || path == "/")
                    && websocket::is_upgrade(request.headers()) =>
            {
                self.upgrade(tracker, &request).unwrap_or_else(|(code, text)| status(code, text))
            }
            (&Method::GET, Action::Announce) => {
                let received = self.context.outcomes.now();
                self.pauses.observe(received);
                if self.pauses.since(Duration::ZERO, received) {
                    self.turn_down(action, self.client(request.headers()).unwrap_or(self.remote), Reason::Late);
                    return Err(Late);
                }
                self.announce(uri, request.headers(), received).await.unwrap_or_else(|failure| self.failure(&failure))
            }
            (&Method::GET, Action::Scrape) => match self.scrape(uri, request.headers()).await {
                Ok(body) => {
                    self.count(action, Reason::Served);
                    with_content_type("text/plain", body)
                }
                Err(failure) => self.failure(&self.reject(action, request.headers(), failure)),
            },
            (&Method::GET | &Method::HEAD, Action::Other) => match (path, self.context.statistics.get()) {
                ("/stats" | "/stats.json", Some(statistics)) => {
                    self.count(Action::Other, Reason::Served);
                    let pages = statistics().await;
                    let (kind, page) = match path {
                        "/stats" => ("text/html; charset=utf-8", &pages.html),
                        _ => ("application/json", &pages.json),
                    };
                    with_content_type(kind, ReplyBody::Full(page.clone()))
                }
                _ => self.fallback(path, query, request.headers()),
            },
            // Load balancer health checks.
            (&Method::OPTIONS, _) => {
                self.count(Action::Other, Reason::Served);
                with_allow_header(text(Bytes::new()))
            }
            _ => {
                self.count(action, Reason::Malformed);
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

    /// Accepts a WebSocket, or returns the status and text of the refusal.
    #[cold]
    fn upgrade(
        &self,
        tracker: &Arc<WebTorrent>,
        request: &Request<Incoming>,
    ) -> Result<Response<ReplyBody>, (StatusCode, &'static str)> {
        let HttpContext { access, outcomes, traces, .. } = &*self.context;
        let headers = request.headers();
        let client = self.client(headers);
        let ip = *client.as_ref().unwrap_or(&self.remote);
        let caller = Caller { transport: Transport::WebSocket, ..self.caller(ip, None) };
        let refuse = |reason, code, text| {
            let request = outcomes::Request::other(Action::Connect, caller, outcomes.now());
            outcomes.abandon(&request, reason, outcomes.sample(&request, false, None));
            Err((code, text))
        };
        if client.is_err() {
            return refuse(Reason::BadProxy, StatusCode::BAD_REQUEST, "the proxy sent no valid client address");
        }
        let is_well_formed = request.version() == Version::HTTP_11 && request.body().is_end_stream();
        let Some(accept) = websocket::accept_key(headers).filter(|_| is_well_formed) else {
            return refuse(Reason::Malformed, StatusCode::BAD_REQUEST, "invalid WebSocket handshake");
        };
        let admitted =
            Admission::new(access, outcomes.now()).check(&ClientRequest { ip, operation: Operation::Connect });
        if let Err(rejection) = admitted {
            let is_blocked = rejection.reason() == Reason::BlockedNetwork;
            let code = if is_blocked { StatusCode::FORBIDDEN } else { StatusCode::TOO_MANY_REQUESTS };
            return refuse(rejection.reason(), code, rejection.message());
        }
        let parent = headers.get(TRACEPARENT).filter(|_| traces.trusts(ip));
        let client = webtorrent::Client {
            caller,
            host: access.host(ip),
            user_agent: headers.get(USER_AGENT).map(|agent| agent.as_bytes().into()),
            is_browser: headers.contains_key(ORIGIN),
            parent: parent.and_then(|parent| Parent::parse(parent.to_str().ok()?)),
        };
        let Ok(session) = WebTorrentSession::open(tracker.clone(), access.clone(), client) else {
            let text = "too many connections from your address";
            return refuse(Reason::TooManySockets, StatusCode::TOO_MANY_REQUESTS, text);
        };
        *self.upgraded.lock() = Some(Box::new(session));
        outcomes.count(Transport::WebSocket, Family::of(ip), Action::Connect, Reason::Served, 1);

        let mut response = Response::new(ReplyBody::Full(Bytes::new()));
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        response.headers_mut().insert(UPGRADE, HeaderValue::from_static("websocket"));
        response.headers_mut().insert(SEC_WEBSOCKET_ACCEPT, accept);
        Ok(response)
    }

    async fn site_request(&self, private: &Private, request: Request<Incoming>) -> Response<ReplyBody> {
        let client = self.site_client(request.headers());
        let must_close = !request.body().is_end_stream() && request.version() < Version::HTTP_2;
        let (code, body) = site::handle(private, client, request).await;
        self.count(Action::Other, if code.is_success() { Reason::Served } else { Reason::Malformed });
        let kind = if body.starts_with('{') { "application/json" } else { "text/plain" };
        let mut response = with_content_type(kind, ReplyBody::Full(body.into()));
        *response.status_mut() = code;
        if must_close {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// Returns the address of a caller of the site API, or `None` if a proxy may be hiding it.
    fn site_client(&self, headers: &HeaderMap) -> Option<IpAddr> {
        match self.client(headers) {
            Ok(_) if self.has_untrusted_proxy(headers) => None,
            Ok(client) => Some(client),
            // The site calls directly, even if its host is also a trusted proxy.
            Err(ProxyHeaderError::Missing) if !has_forwarding_header(headers) => Some(self.remote),
            Err(_) => None,
        }
    }

    fn has_untrusted_proxy(&self, headers: &HeaderMap) -> bool {
        !self.behind_proxy && !self.has_proxy_header && has_forwarding_header(headers)
    }

    fn credential<'a>(&self, uri: &'a Uri, headers: &HeaderMap) -> Credential<'a> {
        if let Some(certificate) = self.certificate.get() {
            return Credential::Certificate(*certificate);
        }
        let is_proxied = self.behind_proxy || self.has_proxy_header;
        let is_tls = match is_proxied.then(|| headers.get(&FORWARDED_PROTO)).flatten() {
            Some(scheme) => scheme.as_bytes().eq_ignore_ascii_case(b"https"),
            // Behind an HTTP proxy, this connection says nothing about the client's.
            None => !self.behind_proxy && self.is_tls.load(Relaxed),
        };
        let channel = if is_tls { Channel::Tls } else { Channel::Cleartext };
        Credential::in_url(uri.path().as_bytes(), uri.query().unwrap_or_default().as_bytes(), channel)
    }

    /// Records the failure of a request that is not a valid announce.
    fn reject(&self, action: Action, headers: &HeaderMap, failure: impl Into<Failure>) -> Failure {
        let failure = failure.into();
        self.turn_down(action, self.client(headers).unwrap_or(self.remote), failure.reason());
        failure
    }

    /// Builds the response for a failure. It has status 200, because many clients hide the failure reason for any other
    /// status (trap 28).
    fn failure(&self, failure: &Failure) -> Response<ReplyBody> {
        let retry = failure.is_transient().then(|| {
            let jitter = (u64::from((self.context.random)()) * RETRY_SECONDS.len() as u64) >> 32;
            RetryIn::Seconds(RETRY_SECONDS.start + jitter as u32)
        });
        let mut out = Vec::with_capacity(128);
        bencode::write_failure(&mut out, &failure.to_string(), retry);
        text(out.into())
    }

    fn fallback(&self, path: &str, query: &str, headers: &HeaderMap) -> Response<ReplyBody> {
        // Torrents often list the tracker's web page (trap 32) or the path of other tracker software.
        if query.contains("info_hash=") {
            let failure = self.context.private.as_ref().map_or(Failure::WrongPath, |_| Failure::WrongPrivatePath);
            return self.failure(&self.reject(Action::Other, headers, failure));
        }
        if path == "/" {
            self.count(Action::Other, Reason::Served);
            return text(Bytes::from_static(WELCOME.as_bytes()));
        }
        self.count(Action::Other, Reason::Malformed);
        status(StatusCode::NOT_FOUND, "not found; the announce endpoint is /announce\n")
    }

    /// Serves an announce and records its outcome.
    async fn announce(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        received: Duration,
    ) -> Result<Response<ReplyBody>, Failure> {
        let HttpContext { options, router, access, random, .. } = &*self.context;
        let text = uri.query().unwrap_or_default().as_bytes();
        let query = AnnounceQuery::parse(text).map_err(|error| self.reject(Action::Announce, headers, error))?;
        let client = self.client(headers).map_err(|error| self.reject(Action::Announce, headers, error))?;
        let announce = health_check::anonymize(Announce {
            info_hash: query.info_hash,
            peer: options.external.peer(client, query.port),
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
        let (mut exchange, permit) = self.admit(announce, uri, headers, client, received)?;

        let serving = exchange.serve(router, permit);
        // aria2 1.37, Transmission 3 and rtorrent 0.9 announce only over IPv6 if they can, but connect to IPv4 peers.
        let (served, mut ipv4) = match announce.peer.family() {
            Family::V6 if announce.num_want > 0 => join(serving, Box::pin(router.ipv4_peers(&announce, client))).await,
            _ => (serving.await, router::Sample::default()),
        };
        let served = served?;
        if served.reply.is_none() {
            ipv4 = router::Sample::default();
        }
        let mut reply = served.reply.unwrap_or_else(|| AnnounceReply::empty(announce.peer.family()));
        if !ipv4.peers.is_empty() {
            share_num_want(announce.num_want.into(), &mut ipv4.peers, &mut reply.peers.compact);
        }
        reply.counts.add(&ipv4.counts);
        reply.counts.completed = reply.counts.completed.max(served.completed);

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
            external_ip: Some(options.external.public_ip(client)),
            peers: &reply.peers,
            ipv4_peers: &ipv4.peers,
            compact: query.compact,
            tracker_id: served.tracker_id.as_deref(),
            warning: served.warning,
            stale,
        };
        bencode::write_announce(&mut out, &reply);
        exchange.finish();
        // It has no content type: clients do not look at it, and announce replies make up nearly all traffic.
        let mut response = Response::new(ReplyBody::Full(out.into()));
        if stale {
            response.headers_mut().insert("x-tidings-stale", HeaderValue::from_static("true"));
        }
        Ok(response)
    }

    /// Runs admission and, in private mode, authorization. Records the outcome of an announce that fails them.
    fn admit(
        &self,
        announce: Announce,
        uri: &Uri,
        headers: &HeaderMap,
        client: IpAddr,
        received: Duration,
    ) -> Result<(Exchange<'_>, Option<Permit>), Failure> {
        let HttpContext { outcomes, access, random, private, traces, .. } = &*self.context;
        let query = uri.query().unwrap_or_default().as_bytes();
        let user_agent = headers.get(USER_AGENT).map(HeaderValue::as_bytes);
        let raw = RawAnnounce::Http { query, user_agent };
        if random().is_multiple_of(SAMPLED as u32) {
            access.stats().count(client, raw.peer_id().as_ref(), outcomes.clock().now());
        }

        let admission = Admission::new(access, received);
        let mut times = BatchTimes::at(received);
        let verdict = match private.as_ref().filter(|_| !health_check::is_reserved(&announce.info_hash)) {
            None => {
                let operation = Operation::Announce { info_hash: &announce.info_hash, event: announce.event, raw };
                match admission.check(&ClientRequest { ip: client, operation }) {
                    Ok(_) => Ok(None),
                    Err(rejection) => Err(Refusal { denial: rejection.into(), user: None }),
                }
            }
            Some(private) => {
                times.admitted = Some(traces.now());
                let host =
                    uri.authority().map(|it| it.as_str().as_bytes()).or(headers.get(HOST).map(|it| it.as_bytes()));
                let request = PrivateAnnounce {
                    announce: &announce,
                    raw,
                    ip: client,
                    credential: self.credential(uri, headers),
                    url: [host.unwrap_or_default(), uri.path().as_bytes()],
                };
                let authorized = private.authorize(&request, &admission);
                times.dispatched = traces.now();
                authorized.map(Some)
            }
        };

        let user = match &verdict {
            Ok(permit) => permit.as_ref().and_then(|permit| permit.user),
            Err(refusal) => refusal.user,
        };
        let caller = self.caller(client, user);
        let request = outcomes::Request::announce(caller, announce, times);
        let mut trace = self.sample(&request, headers, client, verdict.is_ok() && traces.sample());
        // A refused client could otherwise outnumber the others with headers of its own.
        if verdict.is_ok()
            && let Some(warning) = self.address_warning(headers, client)
        {
            outcomes.warn(&request, warning, &mut trace);
        }
        match verdict {
            Ok(permit) => Ok((Exchange::new(outcomes, caller, announce, times, trace), permit)),
            Err(Refusal { denial, .. }) => {
                outcomes.abandon(&request, denial.reason(), trace);
                Err(denial.into())
            }
        }
    }

    /// Starts a trace if the announce is `chosen` or watched, or carries the trace context of a trusted probe.
    fn sample(&self, request: &outcomes::Request, headers: &HeaderMap, client: IpAddr, chosen: bool) -> TraceSlot {
        let HttpContext { outcomes, traces, .. } = &*self.context;
        let parent =
            traces.trusts(client).then(|| headers.get(TRACEPARENT)?.to_str().ok().and_then(Parent::parse)).flatten();
        if chosen || parent.is_some() || outcomes.watches.any(request.times.received) {
            outcomes.sample(request, chosen, parent)
        } else {
            TraceSlot::Unsampled
        }
    }

    /// Returns why the client's address is probably not its own.
    fn address_warning(&self, headers: &HeaderMap, client: IpAddr) -> Option<Reason> {
        if self.has_untrusted_proxy(headers) {
            return Some(Reason::UntrustedProxy);
        }
        (self.context.outcomes.gateway() == Some(client)).then_some(Reason::GatewayAddress)
    }

    async fn scrape(&self, uri: &Uri, headers: &HeaderMap) -> Result<ReplyBody, Failure> {
        let query = uri.query().unwrap_or_default();
        let mut hashes = ScrapeQuery::parse(query.as_bytes(), MAX_SCRAPE_HASHES)?.info_hashes;
        let client = self.client(headers)?;
        let family = Family::of(client);
        let is_full_scrape = hashes.is_empty();
        {
            let admission = Admission::new(&self.context.access, self.context.outcomes.now());
            match &self.context.private {
                Some(private) => {
                    private.authorize_scrape(self.credential(uri, headers), client, &admission, &mut hashes)?;
                }
                None => _ = admission.check(&ClientRequest { ip: client, operation: Operation::Scrape })?,
            }
            hashes.retain(|hash| admission.lists().permits(hash));
        }
        if is_full_scrape {
            if self.context.private.is_some() {
                return Err(Failure::FullScrapeDisabled);
            }
            return self.full_scrape(family).await;
        }
        let mut counts = self.context.router.scrape(family, &hashes).await?;
        if let Some(private) = &self.context.private {
            for (info_hash, counts) in hashes.iter().zip(&mut counts) {
                counts.completed = counts.completed.max(private.completions(info_hash));
            }
        }
        let mut swarms = hashes.into_iter().zip(counts).collect();
        let mut out = Vec::new();
        bencode::write_scrape(&mut out, &mut swarms);
        Ok(ReplyBody::Full(out.into()))
    }

    async fn full_scrape(&self, family: Family) -> Result<ReplyBody, Failure> {
        let start = self.context.full_scrape.as_ref().ok_or(Failure::FullScrapeDisabled)?;
        if self.context.access.emergency().is_on(self.context.outcomes.now()) {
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

fn has_forwarding_header(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| FORWARDING_HEADERS.contains(&name.as_str()))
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
