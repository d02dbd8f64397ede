//! Settings of the announce event stream. As in `settings`, the doc comments are user documentation.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::declare::Rule::{Exempt, Presence, Value};
use super::declare::Scope::Region;
use super::declare::section;
use super::{off, size};

section! {
    /// The announce event stream, to JSON Lines files or to Kafka. Enable it on all nodes.
    [events] Events;

    /// Write an event for each announce. Requires `dir` or `node.data_dir`.
    pub enabled: bool = false;
    /// `"analytics"` identifies clients by pseudonym. `"recovery"` adds their addresses, which `tidings events replay` needs.
    pub form: EventForm = EventForm::Analytics;
    /// Directory of the event files, which are also the spool for Kafka. If unset, `events` in `node.data_dir`.
    ///
    /// Example: `"/var/lib/tidings/events"`
    #[serde(with = "off")]
    pub dir: Option<PathBuf> = None, compare(Exempt);
    /// Maximum size of the event files. Beyond it, the oldest events are deleted. An event has about 300 bytes.
    #[serde(with = "size")]
    pub max_size: usize = 1 << 30, range(Bytes, 1 << 20, 1 << 40), compare(Exempt);
    /// Maximum age of an event in the files. A topic has its own retention.
    #[serde(with = "humantime_serde")]
    pub retention: Duration = Duration::from_hours(24), range(Seconds, 60, 365 * 86_400), compare(Value(Region));
    /// Kafka bootstrap servers, such as `["kafka-1:9092"]`. If empty, events stay in the files.
    pub kafka_brokers: Vec<String> = Vec::new(), compare(Value(Region));
    /// The Kafka topic. Tidings does not create it.
    pub kafka_topic: String = "tidings-announces".into(), compare(Value(Region));
    /// File with librdkafka properties, such as those for TLS and SASL: one `NAME=VALUE` per line. Read at startup.
    ///
    /// Example: `"/etc/tidings/kafka.properties"`
    #[serde(with = "off")]
    pub kafka_properties_file: Option<PathBuf> = None, compare(Presence(Region));
    /// The region in which the brokers store the topic. Unless `cluster.replicate` is `"full"`, it must be
    /// `node.region`.
    ///
    /// Example: `"eu"`
    #[serde(with = "off")]
    pub kafka_region: Option<String> = None, compare(Value(Region));
}

/// Which client data an event contains (`events.form`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum EventForm {
    /// A pseudonym.
    Analytics,
    /// A pseudonym, the address and the port.
    Recovery,
}
