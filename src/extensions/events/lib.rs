//! The announce event stream: one JSON [`Event`] for each announce that a node applies.
//!
//! Partition owners push announces into a [`Queue`]. The [`Exporter`] appends them to a log of JSON Lines files, which
//! is either the sink itself or the spool for Kafka. A [`Source`] reads events back from files or from a topic.
//!
//! Two nodes may apply one announce, but only one answers the client, so that node writes the event. The event has the
//! stamp of the peer's record, so replaying it into a healthy cluster changes nothing.
//!
//! Every event goes through the log, even while Kafka is up, so there is no code path that only an outage exercises.
//! The log is never synced, because a slow disk must not overflow the queue in front of it.

#![warn(missing_docs, unreachable_pub)]

mod encoder;
mod event;
mod exporter;
#[cfg(test)]
mod frozen;
#[cfg_attr(not(feature = "kafka"), path = "kafka_disabled.rs")]
mod kafka;
mod kafka_options;
#[cfg_attr(not(feature = "kafka"), allow(dead_code, reason = "only the forwarder needs offsets"))]
mod log;
mod node;
mod queue;
mod source;
#[cfg(test)]
mod tests;

pub use event::{DecodeError, Event, EventType, Role, VERSION, decode_record, json_schema, time_of};
pub use exporter::{ExportError, Exporter};
pub use kafka_options::{KafkaError, KafkaOptions};
pub use node::start;
pub use queue::{DropReason, Metrics, Queue};
pub use source::{Gap, Item, Location, Offsets, ReadOptions, Source, SourceError};

pub use self::node::METRICS;
