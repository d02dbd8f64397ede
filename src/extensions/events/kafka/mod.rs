//! Kafka through librdkafka.

mod consumer;
mod forwarder;

use std::io;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::config::RDKafkaLogLevel;

pub(crate) use self::consumer::consume;
pub(crate) use self::forwarder::Forwarder;
use crate::{KafkaError, KafkaOptions};

/// A broker that requires SASL answers the first request of a client without it, and closes the connection at the second
/// (Kafka 4.4). librdkafka counts the round trip in between as established.
const MIN_WORKING_TIME: Duration = Duration::from_secs(1);

/// Combines `defaults` with the operator's properties, which take precedence.
fn client_config(options: &KafkaOptions, defaults: &[(&str, &str)]) -> Result<ClientConfig, KafkaError> {
    let mut config = ClientConfig::new();
    // A broker that closes each connection, as one does that expects TLS, is reported only at this level.
    config.set("client.id", "tidings").set_log_level(RDKafkaLogLevel::Info);
    for (name, value) in defaults.iter() {
        config.set(*name, *value);
    }
    if let Some(path) = &options.properties_file {
        let failed = |error| KafkaError::Properties { path: path.clone(), error };
        for (number, line) in
            (1..).zip(tidings_common::text::read_to_string(path).map_err(failed)?.lines().map(str::trim))
        {
            match line.split_once('=') {
                _ if line.is_empty() || line.starts_with('#') => {}
                // Aliases are applied in random order, so only one name of each property may be set.
                Some((name, value)) => _ = config.set(canonical_name(name.trim()), value.trim()),
                None => return Err(failed(io::Error::other(format!("line {number} is not NAME=VALUE")))),
            }
        }
    }
    // Data residency relies on the configured brokers.
    config.set("bootstrap.servers", &options.brokers);
    Ok(config)
}

/// Returns the cause of a failed connection, if this line of librdkafka's log reports one.
fn connection_failure(facility: &str, message: &str) -> Option<String> {
    let cause = message.split_once("]: ").map_or(message, |(_, cause)| cause);
    // Brokers close idle connections. If something else has ended a working one, the next attempt shows it.
    let has_worked = time_up(cause).is_some_and(|time| time > MIN_WORKING_TIME);
    (facility == "FAIL" && !has_worked).then(|| cause.into())
}

/// Returns for how long a connection was established, from a cause that ends like `(after 600000ms in state UP)`.
fn time_up(cause: &str) -> Option<Duration> {
    let (before, _) = cause.split_once("ms in state UP")?;
    let (_, millis) = before.rsplit_once(' ')?;
    millis.parse().ok().map(Duration::from_millis)
}

/// Adds the usual remedy to the cause of a failed connection, for a client that has never reached a broker.
fn with_advice(cause: String) -> String {
    const ADVICE: &str =
        "; check security.protocol in the Kafka properties, because the broker may require TLS or SASL";
    // Depending on which side is faster, librdkafka notices a closed connection as it reads or as it writes.
    let was_closed = cause.contains("Disconnected") || cause.contains("Send failed");
    if was_closed { cause + ADVICE } else { cause }
}

fn canonical_name(name: &str) -> &str {
    match name {
        "compression.codec" => "compression.type",
        "queue.buffering.max.ms" => "linger.ms",
        "metadata.broker.list" => "bootstrap.servers",
        name => name,
    }
}

/// rdkafka's own message for a rejected property includes the value, which may be a password.
fn config_error(error: rdkafka::error::KafkaError) -> KafkaError {
    KafkaError::Config(match error {
        rdkafka::error::KafkaError::ClientConfig(_, reason, ..) => reason,
        // The default mechanism, which is not built in.
        error if error.to_string().contains("GSSAPI") => {
            "set sasl.mechanism to PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512".into()
        }
        error => error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_that_has_lasted_may_close_quietly() {
        let is_failure = |end: &str| {
            let line = format!("[thrd:b:9092/1]: b:9092/1: Disconnected: connection closed by peer ({end})");
            connection_failure("FAIL", &line).is_some()
        };
        assert!(is_failure("after 1ms in state UP"));
        assert!(is_failure("after 400ms in state UP, 3 identical error(s) suppressed"));
        assert!(is_failure("after 5000ms in state APIVERSION_QUERY"));
        assert!(!is_failure("after 600012ms in state UP"));
    }
}
