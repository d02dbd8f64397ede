//! The admin server: health checks, metrics, the JSON API and the web console.
//!
//! It listens on a private address and runs on the control runtime, separate from the threads that serve announces.
//! Changes and requests from untrusted hosts require a token. The API's types and client are in [`tidings_api`].

#![warn(unreachable_pub)]

pub mod api;
mod audience;
mod auth;
pub mod console;
mod context;
mod fanout;
pub mod features;
#[cfg(test)]
mod frozen;
pub mod health;
mod load;
pub mod members;
mod metrics;
mod probe;
mod readiness;
mod reports;
mod request_span;
pub mod response;
mod runbook;
mod server;
pub mod setup;
mod state;
pub mod stats;
mod torrents;

pub use api::backup::{BackupPart, Contents};
pub use context::{Addrs, ClusterView, Connectivity, Context, FaultLayer, NetworkFault};
pub use fanout::ReportRequest;
pub use load::{LoadMeter, measure};
pub use reports::ReportService;
pub use server::Server;
pub use state::AdminState;
pub use torrents::watch_seeders;

pub use self::auth::Tokens;

/// Keeps failing seeds in this crate. By default, all crates would share one directory beside them.
#[cfg(test)]
fn proptest_config() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, FileFailurePersistence};
    Config::with_failure_persistence(FileFailurePersistence::SourceParallel("admin/proptest-regressions"))
}
