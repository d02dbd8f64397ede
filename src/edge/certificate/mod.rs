//! ACME (RFC 8555) issuance of the certificate that all nodes share.
//!
//! DNS-01 challenges work no matter which anycast PoP the CA reaches. A lease on the name servers lets one agent
//! order at a time.

mod agent;
mod error;
mod lease;
mod order;
mod rotation;
mod schedule;
mod settings;

pub use agent::CertificateAgent;
pub use error::CertificateError;
pub use order::OrderError;
pub use rotation::revoke_file;
pub use settings::CertificateSettings;
