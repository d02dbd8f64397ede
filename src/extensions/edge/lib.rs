//! Agents that steer clients to healthy points of presence (PoPs). A PoP is a tracker node with its router and agent.
//!
//! - [`pop`]: health checks and anycast route control through BIRD.
//! - [`dns`]: DNS failover across independent name servers.
//! - [`certificate`]: ACME issuance of the certificate that all nodes share.
//! - [`plans`]: signed changes that span several PoPs.
//!
//! The agents are not on the request path, and they fail static: routes, records and certificates stay in place when
//! an agent stops. No health check can remove the last route or the last address.

#![warn(unreachable_pub)]

pub mod certificate;
pub mod dns;
mod http;
pub mod plans;
pub mod pop;
mod settings;
mod webhook;

pub use http::HttpError;
pub use settings::{EXAMPLE, EdgeSettings, SettingsError};
pub use webhook::{Webhook, WebhookError};

/// Formats an error and its sources on one line.
fn error_chain(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Keeps failing seeds in this crate. By default, all crates would share one directory beside them.
#[cfg(test)]
fn proptest_config() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, FileFailurePersistence};
    Config::with_failure_persistence(FileFailurePersistence::SourceParallel("edge/proptest-regressions"))
}
