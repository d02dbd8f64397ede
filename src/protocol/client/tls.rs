//! Client-side TLS settings.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

/// TLS settings for an HTTPS tracker.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The rustls configuration, including the trusted roots.
    pub config: Arc<ClientConfig>,
    /// The name that the server's certificate must be valid for, normally the host of the URL.
    pub name: ServerName<'static>,
}
