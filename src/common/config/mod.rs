//! The typed settings. Precedence: flags, environment, file, defaults.

mod access;
mod capacity;
mod cluster;
mod emergency;
mod error;
mod layers;
mod load;
mod off;
mod reference;
mod service_links;
mod settings;
mod slo;
mod suggest;
mod telemetry;
mod validate;

pub use access::{AccessList, AccessMode, Clients};
pub use cluster::{Ack, Cluster, Replicate};
pub use emergency::Emergency;
pub use error::{Error, Origin, Problem};
pub use load::load;
pub use reference::default_file;
pub use service_links::service_links;
pub use settings::{Announce, Limits, Node, Ops, Settings, Tls};
pub use slo::{LATENCY_BOUNDS, Slo};
pub use telemetry::Telemetry;
pub use validate::Invalid;
