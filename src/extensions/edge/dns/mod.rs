//! DNS failover: keeps the tracker's records identical on independent name servers, with one atomic update each.

mod changeset;
mod powerdns;
mod reconciler;
mod records;
mod rfc2136;
#[cfg(feature = "route53")]
mod route53;
mod server;
mod settings;
mod txt;
mod votes;

pub use changeset::{ChangeSet, RecordChange, Records, UnsafeChange};
pub use reconciler::{ReconcileError, Reconciler, ServerResult};
pub use records::{RecordKey, RecordSet, RecordType};
pub(crate) use rfc2136::resolve_cname;
pub(crate) use server::next_serial;
pub use server::{DnsError, DnsServer};
pub use settings::{DnsSettings, EXAMPLE, ServerSettingsError};
