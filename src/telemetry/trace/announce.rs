//! The trace of one announce.

use std::net::IpAddr;
use std::time::Duration;

use opentelemetry::trace::SpanKind;

use super::context::TraceContext;
use super::error_type::ErrorType;
use super::inner::Inner;
use super::names::{RPC_SYSTEM_VALUE, key, span};
use super::span::{OpenSpan, Steps};

/// Initial attribute capacity, enough for a typical announce.
const ATTRIBUTES: usize = 12;

/// The transport of a client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// UDP (BEP 15).
    Udp,
    /// HTTP or HTTPS (BEP 3).
    Http,
}

/// The announce fields recorded as span attributes.
#[derive(Clone, Copy, Debug)]
pub struct AnnounceSummary<'a> {
    /// Only the first four bytes are exported.
    pub info_hash: &'a [u8; 20],
    pub event: &'static str,
    /// Number of peers requested.
    pub num_want: u16,
    pub partition: u16,
}

/// The source of a reply, recorded as `tidings.source`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplySource {
    /// A partition owner on this node.
    Local,
    /// Another node.
    Remote,
    /// The stale cache, because no holder was reachable.
    Cache,
}

impl ReplySource {
    const fn label(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Remote => "remote",
            Self::Cache => "cache",
        }
    }
}

/// The reason for tail-sampling an announce that head sampling skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsampled {
    Slow,
    Failed(ErrorType),
}

/// Timestamps (uptimes) of an announce batch, from which tail-sampled spans are reconstructed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchTimes {
    pub received: Duration,
    /// Dispatch to the local owners or remote nodes.
    pub dispatched: Duration,
    /// Start of processing by the owner; zero if unknown.
    pub began: Duration,
}

/// The trace of one request: a root span and its sequential child spans.
#[derive(Debug)]
pub struct RequestTrace {
    /// The RPC in flight.
    call: Option<OpenSpan>,
    /// Declared before `root` so that children are dropped, and thus exported, before their parent.
    steps: Steps,
    root: OpenSpan,
}

impl RequestTrace {
    /// Starts the trace of a client announce.
    pub(super) fn at_frontend(
        inner: &std::sync::Arc<Inner>,
        parent: Option<TraceContext>,
        received: Duration,
        transport: Transport,
        client: Option<IpAddr>,
    ) -> Self {
        let parent = parent.map(|parent| (parent, true));
        let mut root = OpenSpan::begin(inner, span::ANNOUNCE, SpanKind::Server, parent, received);
        root.reserve(ATTRIBUTES);
        let network = match transport {
            Transport::Udp => "udp",
            Transport::Http => "tcp",
        };
        root.set(key::NETWORK_TRANSPORT, network);
        if let Some(client) = client {
            root.set(key::NETWORK_TYPE, if client.is_ipv4() { "ipv4" } else { "ipv6" });
            root.set(key::CLIENT, inner.client(client));
        }
        if transport == Transport::Http {
            root.set(key::HTTP_METHOD, "GET");
            root.set(key::HTTP_ROUTE, "/announce");
            // Tracker failures are also sent with status 200 (BEP 3).
            root.set(key::HTTP_STATUS, 200i64);
        }
        Self::of(root)
    }

    /// Starts the server side of an RPC.
    pub(super) fn at_server(inner: &std::sync::Arc<Inner>, method: &'static str, caller: TraceContext) -> Self {
        let mut root = OpenSpan::begin(inner, method, SpanKind::Server, Some((caller, true)), inner.now());
        root.set(key::RPC_SYSTEM, RPC_SYSTEM_VALUE);
        root.set(key::RPC_METHOD, method);
        Self::of(root)
    }

    pub(super) fn of(root: OpenSpan) -> Self {
        Self { call: None, steps: Steps::children_of(&root), root }
    }

    pub fn context(&self) -> TraceContext {
        self.root.context()
    }

    pub fn root(&mut self) -> &mut OpenSpan {
        &mut self.root
    }

    /// Returns the recorder for child spans.
    pub fn steps(&mut self) -> &mut Steps {
        &mut self.steps
    }

    /// Returns a child span recorder for use on another thread. Its first step starts now.
    pub fn fork_steps(&mut self) -> Box<Steps> {
        self.steps.restart();
        Box::new(self.steps.fork())
    }

    /// Records the announce's attributes on the root span.
    pub fn describe(&mut self, summary: &AnnounceSummary<'_>) {
        describe(&mut self.root, summary);
    }

    /// Records the peer count and source of the reply.
    pub fn answered(&mut self, peers: usize, from: ReplySource) {
        self.root.set(key::PEERS, peers as i64);
        self.root.set(key::SOURCE, from.label());
        if from == ReplySource::Cache {
            self.root.set(key::STALE, true);
        }
    }

    /// Starts an RPC client span and returns the context to propagate.
    pub fn begin_call(&mut self, method: &'static str, node: String) -> TraceContext {
        let mut call = self.root.child(method, SpanKind::Client, self.steps.now());
        call.set(key::RPC_SYSTEM, RPC_SYSTEM_VALUE);
        call.set(key::RPC_METHOD, method);
        call.set(key::SERVER, node);
        let context = call.context();
        self.call = Some(call);
        context
    }

    /// Ends the current RPC client span, if any.
    pub fn end_call(&mut self, error: Option<ErrorType>) {
        if let Some(mut call) = self.call.take() {
            call.set(key::RPC_STATUS, error.map_or("OK", ErrorType::label));
            if let Some(error) = error {
                call.fail(error);
            }
            let now = self.steps.restart();
            call.end_at(now);
        }
    }

    /// Marks the request as failed without ending the trace.
    pub fn fail(&mut self, error: ErrorType) {
        self.root.fail(error);
    }

    /// Ends all open spans now.
    pub fn finish(mut self) {
        self.end_call(None);
        let now = self.steps.now();
        self.finish_at(now);
    }

    /// Ends the trace at uptime `end`.
    pub fn finish_at(self, end: Duration) {
        drop(self.steps);
        self.root.end_at(end);
    }

    /// Records a final step and ends the trace.
    pub fn finish_with(mut self, step: &'static str) {
        let now = self.steps.now();
        self.steps.step_at(step, now);
        self.finish_at(now);
    }
}

fn describe(root: &mut OpenSpan, summary: &AnnounceSummary<'_>) {
    root.set(key::INFO_HASH, hex::encode(&summary.info_hash[..4]));
    root.set(key::EVENT, summary.event);
    root.set(key::NUM_WANT, i64::from(summary.num_want));
    root.set(key::PARTITION, i64::from(summary.partition));
}

impl RequestTrace {
    /// Reconstructs a finished trace from batch timestamps.
    pub(super) fn record_unsampled(
        inner: &std::sync::Arc<Inner>,
        record: BatchTimes,
        reason: Unsampled,
        transport: Transport,
        client: Option<IpAddr>,
        summary: Option<&AnnounceSummary<'_>>,
        node: Option<String>,
    ) -> TraceContext {
        let now = inner.now();
        let mut trace = Self::at_frontend(inner, None, record.received, transport, client);
        match reason {
            Unsampled::Slow => trace.root.set(key::SAMPLING_REASON, "slow"),
            Unsampled::Failed(error) => {
                trace.root.set(key::SAMPLING_REASON, "failed");
                trace.root.fail(error);
            }
        }
        if let Some(summary) = summary {
            trace.describe(summary);
        }
        trace.steps.step_at(span::ADMIT, record.dispatched);
        if record.began > record.dispatched {
            trace.steps.step_at(span::QUEUE, record.began);
        }
        match node {
            None => _ = trace.steps.step_at(span::PROCESS, now),
            Some(node) => {
                let mut call = trace.root.child(span::CALL_ANNOUNCES, SpanKind::Client, record.dispatched);
                call.set(key::RPC_SYSTEM, RPC_SYSTEM_VALUE);
                call.set(key::RPC_METHOD, span::CALL_ANNOUNCES);
                call.set(key::SERVER, node);
                if let Unsampled::Failed(error) = reason {
                    call.fail(error);
                }
                call.end_at(now);
            }
        }
        let context = trace.context();
        trace.finish_at(now);
        context
    }
}
