//! Distributed tracing of announces, replication batches and cluster operations.
//!
//! A head-sampled announce carries a [`RequestTrace`]. Other announces create no spans: their batch records a few
//! timestamps ([`BatchTimes`]), from which a trace is reconstructed if they are slow or fail (tail sampling).

mod announce;
mod buffer;
mod context;
mod error_type;
mod export;
mod inner;
pub mod names;
mod options;
mod queue;
mod report;
mod sample;
mod span;
#[cfg(test)]
mod tests;
mod traces;

pub use announce::{AnnounceSummary, BatchTimes, ReplySource, RequestTrace, Transport, Unsampled};
pub use context::{Parent, TRACEPARENT, TraceContext};
pub use error_type::ErrorType;
pub use export::TraceExport;
pub use options::{TraceError, TraceOptions};
pub use queue::SpanCounts;
pub use report::{SpanLink, SpanRecord, SpanRole, TraceFilter, TraceParts, TraceReason, TraceSummary, parse_trace_id};
pub use sample::Countdown;
pub use span::{OpenSpan, Steps};
pub use traces::Traces;
