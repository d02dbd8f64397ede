//! The admin server: health checks, metrics, the JSON API and the web console.
//!
//! It listens on a private address and runs on the control runtime, separate from the threads that serve announces.
//! Changes and requests from untrusted hosts require a token. The API's types and client are in [`tidings_api`].

mod api;
mod auth;
mod console;
mod context;
mod fanout;
#[cfg(test)]
mod frozen;
pub(crate) mod health;
pub(crate) mod html;
mod load;
pub(crate) mod members;
mod metrics;
mod probe;
mod readiness;
mod reports;
mod request_span;
mod response;
mod runbook;
mod server;
mod state;

pub(crate) use api::backup::{BackupPart, Contents};
pub(crate) use api::nodes::{ClusterTotals, gather as gather_nodes};
pub use context::{Addrs, Context};
pub(crate) use context::{ClusterView, Connectivity, FaultLayer, NetworkFault};
pub use fanout::ReportRequest;
pub(crate) use fanout::TtlCache;
pub(crate) use load::LoadMeter;
pub use load::measure;
pub(crate) use reports::ReportService;
pub(crate) use server::Server;

pub(crate) use self::auth::Tokens;
