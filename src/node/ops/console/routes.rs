//! The paths below `/console/`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Redirect};
use axum::routing::get;
use futures_util::stream::{self, Stream};
use maud::Markup;
use serde::Deserialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use super::page::{View, page};
use super::{events, network, overview, partitions, swarms, traces};
use crate::ops::api::{PartitionsReport, SwarmReport, TraceReport};
use crate::ops::endpoints::Endpoints;
use crate::ops::reply::{Reply, reply, text};

/// The most event streams that are open at a time.
const STREAMS: usize = 16;
/// How long a stream lasts, which is less than its connection may. The browser then reconnects.
const STREAM: Duration = Duration::from_secs(8);
/// How often the content is sent.
const EVERY: Duration = Duration::from_secs(1);

/// Nothing from elsewhere, nothing inline, and in no frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// What the console needs besides the endpoints.
struct Console {
    endpoints: Arc<Endpoints>,
    streams: Arc<Semaphore>,
}

/// The console of a node.
pub(in crate::ops) fn router(endpoints: Arc<Endpoints>) -> Router<Arc<Endpoints>> {
    let console = Arc::new(Console { endpoints, streams: Arc::new(Semaphore::new(STREAMS)) });
    let asset = |content_type, bytes: &'static str| get(move || async move { secured(content_type, bytes.into()) });
    let mut router = Router::new()
        .route("/", get(async || Redirect::to("/console/")))
        .route("/console", get(async || Redirect::to("/console/")))
        .route("/console/console.css", asset("text/css; charset=utf-8", include_str!("console.css")))
        .route("/console/console.js", asset("text/javascript; charset=utf-8", include_str!("console.js")))
        .route("/console/icon.svg", asset("image/svg+xml", include_str!("icon.svg")))
        .route("/console/swarms", get(swarms))
        .route("/console/traces/{id}", get(trace));
    // The page of swarms has a form, whose input must not be replaced.
    for view in View::ALL.into_iter().filter(|view| *view != View::Swarms) {
        let shown = move |State(console): State<Arc<Console>>, RawQuery(query)| async move {
            console.page(view, &query.unwrap_or_default()).await
        };
        let streamed = move |State(console): State<Arc<Console>>, RawQuery(query)| async move {
            live(console, view, query.unwrap_or_default())
        };
        router = router.route(&format!("/console/{}", view.name()), get(shown));
        router = router.route(&format!("/console/live/{}", view.name()), get(streamed));
    }
    router.with_state(console)
}

impl Console {
    async fn page(&self, view: View, query: &str) -> Reply {
        let separator = if query.is_empty() { "" } else { "?" };
        let live = format!("/console/live/{}{separator}{query}", view.name());
        self.html(view, Some(&live), &self.content(view, query).await)
    }

    fn html(&self, view: View, live: Option<&str>, content: &Markup) -> Reply {
        let page = page(&self.endpoints.context.settings.node.id, view, live, content);
        secured("text/html; charset=utf-8", page.into_string())
    }

    /// What a view shows. Only traces are selected by a query.
    async fn content(&self, view: View, query: &str) -> Markup {
        let endpoints = &self.endpoints;
        let context = &endpoints.context;
        match view {
            View::Overview => overview::content(&*endpoints.nodes().await, &context.settings.slo),
            View::Partitions => {
                let report = PartitionsReport::new(context, &*endpoints.nodes().await);
                partitions::content(&report)
            }
            View::Network => network::content(&*endpoints.nodes().await),
            View::Events => events::content(&*endpoints.events().await),
            View::Swarms => swarms::content("", None, Some(&*endpoints.swarms().await)),
            View::Traces => {
                let found = endpoints.traces(query).await;
                traces::list(query, found.as_deref().map_err(ToString::to_string))
            }
        }
    }
}

#[derive(Deserialize)]
struct LookUp {
    #[serde(default)]
    hash: String,
}

async fn trace(State(console): State<Arc<Console>>, id: Result<Path<String>, PathRejection>) -> Reply {
    let id = id.map(|Path(id)| id).unwrap_or_default();
    let found = TraceReport::find(&console.endpoints.context, &id).await.map_err(|error| error.to_string());
    console.html(View::Traces, None, &traces::one(&found))
}

async fn swarms(State(console): State<Arc<Console>>, look_up: Result<Query<LookUp>, QueryRejection>) -> Reply {
    let hash = look_up.map(|Query(LookUp { hash })| hash.trim().to_owned()).unwrap_or_default();
    if hash.is_empty() {
        return console.html(View::Swarms, None, &console.content(View::Swarms, "").await);
    }
    let found = SwarmReport::find(&console.endpoints.context, &hash).await.map_err(|error| error.to_string());
    console.html(View::Swarms, None, &swarms::content(&hash, Some(&found), None))
}

/// The content of a page, again every second.
fn live(console: Arc<Console>, view: View, query: String) -> Reply {
    let Ok(slot) = console.streams.clone().try_acquire_owned() else {
        return text(StatusCode::SERVICE_UNAVAILABLE, "too many pages of the console are open at this node\n");
    };
    Sse::new(contents(console, view, query, slot)).into_response()
}

fn contents(
    console: Arc<Console>,
    view: View,
    query: String,
    slot: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Event, Infallible>> {
    let end = Instant::now() + STREAM;
    stream::unfold((console, query, slot, true), move |(console, query, slot, first)| async move {
        if !first {
            tokio::select! {
                () = sleep(EVERY) => {}
                () = console.endpoints.ended() => return None,
            }
        }
        if Instant::now() >= end {
            return None;
        }
        // In an event stream, `\r` ends a line as well.
        let html = console.content(view, &query).await.into_string().replace('\r', " ");
        let event = Event::default().event("content").retry(Duration::from_millis(200)).data(html);
        Some((Ok(event), (console, query, slot, false)))
    })
}

fn secured(content_type: &'static str, body: String) -> Reply {
    let mut reply = reply(StatusCode::OK, content_type, body.into_bytes());
    for (name, value) in
        [(CONTENT_SECURITY_POLICY, POLICY), (X_CONTENT_TYPE_OPTIONS, "nosniff"), (REFERRER_POLICY, "no-referrer")]
    {
        reply.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    reply
}
