//! `tidings events`: reads and replays announce events.

mod replay;
mod tail;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use clap::Subcommand;
use tidings_common::clock::{Clock, SystemClock};
use tidings_events::{KafkaError, KafkaOptions, Location, ReadOptions, Source, SourceError};
use tidings_tools::failure::Failure;
use tidings_tools::output::{print_json, warn};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print recent announce events from files or from Kafka
    Tail(tail::Args),
    /// Restore peers by replaying announce events into a cluster
    Replay(replay::Args),
    /// Print the JSON Schema of an event
    Schema,
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self.action {
            Action::Tail(args) => args.run(),
            Action::Replay(args) => args.run(),
            Action::Schema => print_json(&tidings_events::json_schema()),
        }
    }
}

// Not a doc comment, which clap would use as the description of every command that flattens this.
#[derive(Debug, clap::Args)]
struct SourceArgs {
    /// Event directories of nodes, or files with one event per line [default: the sink in the settings]
    #[arg(value_name = "PATH", conflicts_with_all = ["brokers", "topic", "properties"])]
    paths: Vec<PathBuf>,
    /// Kafka bootstrap servers, separated by commas [default: events.kafka_brokers]
    #[arg(long, value_name = "HOST:PORT")]
    brokers: Option<String>,
    /// Kafka topic [default: events.kafka_topic]
    #[arg(long)]
    topic: Option<String>,
    /// File with librdkafka properties, such as those for TLS and SASL [default: events.kafka_properties_file]
    #[arg(long, value_name = "FILE")]
    properties: Option<PathBuf>,
}

impl SourceArgs {
    fn location(&self, config: Option<&Path>) -> Result<Location, Failure> {
        let usage = |message| Failure::Settings(anyhow!("{message}"));
        if !self.paths.is_empty() {
            // Absolute, because a checkpoint refers to them.
            let paths = self.paths.iter().map(std::path::absolute).collect::<Result<_, _>>();
            return paths.map(Location::Files).map_err(|error| Failure::Settings(anyhow!("invalid path: {error}")));
        }
        let mut settings = tidings_config::load_node(config, &[])?;
        let events = &mut settings.events;
        if let Some(brokers) = &self.brokers {
            events.kafka_brokers = vec![brokers.clone()];
        }
        if let Some(topic) = &self.topic {
            events.kafka_topic.clone_from(topic);
        }
        events.kafka_properties_file = self.properties.clone().or(events.kafka_properties_file.take());
        match KafkaOptions::from_settings(events) {
            Some(kafka) => Ok(Location::Kafka(kafka)),
            None if self.topic.is_some() || self.properties.is_some() => Err(usage("no Kafka brokers: pass --brokers")),
            None => {
                let dir = settings.events_dir().filter(|dir| settings.events.enabled || dir.exists());
                let missing = || usage("events are not enabled in the settings: pass a PATH, --brokers or --config");
                Ok(Location::Files(vec![dir.ok_or_else(missing)?]))
            }
        }
    }
}

fn open(location: &Location, options: ReadOptions) -> Result<Box<dyn Source>, Failure> {
    location.open(options, Arc::new(SystemClock::start())).map_err(|error| match error {
        SourceError::Kafka(KafkaError::Request { .. }) => Failure::Run(error.into()),
        _ => Failure::Settings(error.into()),
    })
}

/// Returns the time `age` ago, in milliseconds since the Unix epoch.
fn millis_ago(age: Duration) -> u64 {
    SystemClock::start().now().wall_millis.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX))
}
