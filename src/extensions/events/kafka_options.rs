//! The Kafka types that exist with and without the `kafka` feature.

use std::io;
use std::path::PathBuf;

use tidings_config::Events;

/// A Kafka topic, and how to reach it.
#[derive(Clone, Debug)]
pub struct KafkaOptions {
    /// Bootstrap servers, as `HOST:PORT` separated by commas.
    pub brokers: String,
    /// The topic, which must exist.
    pub topic: String,
    /// A file of librdkafka properties, one `NAME=VALUE` per line.
    pub properties_file: Option<PathBuf>,
}

impl KafkaOptions {
    /// Returns `None` unless `events.kafka_brokers` is set.
    pub fn from_settings(events: &Events) -> Option<Self> {
        (!events.kafka_brokers.is_empty()).then(|| Self {
            brokers: events.kafka_brokers.join(","),
            topic: events.kafka_topic.clone(),
            properties_file: events.kafka_properties_file.clone(),
        })
    }
}

/// A failure to configure or reach Kafka. No message contains the value of a password.
#[derive(Debug, thiserror::Error)]
pub enum KafkaError {
    /// The cargo feature is off.
    #[error("this build has no Kafka support: build with `--features kafka`, or use the image or the package")]
    Unsupported,
    /// The properties file is unreadable.
    #[error("cannot read the Kafka properties in {}: {error}", path.display())]
    Properties {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// librdkafka has rejected a property.
    #[error("invalid Kafka properties: {0}")]
    Config(String),
    /// A request has failed.
    #[error("cannot read the topic {topic} at {brokers}: {reason}")]
    Request {
        /// The topic.
        topic: String,
        /// The bootstrap servers.
        brokers: String,
        /// The explanation from librdkafka.
        reason: String,
    },
}
