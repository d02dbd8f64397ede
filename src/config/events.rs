//! Settings of the announce event stream. As in `settings`, the doc comments are user documentation.

use std::path::PathBuf;
use std::time::Duration;

use documented::{Documented, DocumentedFields};
use serde::{Deserialize, Serialize};

use super::{off, size};

/// The announce event stream, to JSON Lines files or to Kafka. Enable it on all nodes.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, Documented, DocumentedFields)]
#[serde(default, deny_unknown_fields)]
pub struct Events {
    /// Write an event for each announce. Requires `dir` or `node.data_dir`.
    pub enabled: bool,
    /// `"analytics"` identifies clients by pseudonym. `"recovery"` adds their addresses, which `tidings events replay` needs.
    pub form: EventForm,
    /// Directory of the event files, which are also the spool for Kafka. If unset, `events` in `node.data_dir`.
    ///
    /// Example: `"/var/lib/tidings/events"`
    #[serde(with = "off")]
    pub dir: Option<PathBuf>,
    /// Maximum size of the event files. Beyond it, the oldest events are deleted. An event has about 300 bytes.
    #[serde(with = "size")]
    pub max_size: usize,
    /// Maximum age of an event in the files. A topic has its own retention.
    #[serde(with = "humantime_serde")]
    pub retention: Duration,
    /// Kafka bootstrap servers, such as `["kafka-1:9092"]`. If empty, events stay in the files.
    pub kafka_brokers: Vec<String>,
    /// The Kafka topic. Tidings does not create it.
    pub kafka_topic: String,
    /// File with librdkafka properties, such as those for TLS and SASL: one `NAME=VALUE` per line. Read at startup.
    ///
    /// Example: `"/etc/tidings/kafka.properties"`
    #[serde(with = "off")]
    pub kafka_properties_file: Option<PathBuf>,
    /// The region in which the brokers store the topic. Unless `cluster.replicate` is `"full"`, it must be
    /// `node.region`.
    ///
    /// Example: `"eu"`
    #[serde(with = "off")]
    pub kafka_region: Option<String>,
}

impl Default for Events {
    fn default() -> Self {
        Self {
            enabled: false,
            form: EventForm::Analytics,
            dir: None,
            max_size: 1 << 30,
            retention: Duration::from_hours(24),
            kafka_brokers: Vec::new(),
            kafka_topic: "tidings-announces".into(),
            kafka_properties_file: None,
            kafka_region: None,
        }
    }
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
