//! The `[certificate]` section of the DNS settings.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use crate::settings::check_duration;

/// ACME settings, documented in [`dns::EXAMPLE`](crate::dns::EXAMPLE).
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateSettings {
    pub names: Vec<String>,
    pub(super) directories: Vec<String>,
    pub(super) contact: Vec<String>,
    pub(super) state_dir: PathBuf,
    pub(super) ca_file: PathBuf,
    pub(super) admin: SocketAddr,
    pub(super) token_file: PathBuf,
    #[serde(with = "humantime_serde")]
    pub(super) timeout: Duration,
}

impl CertificateSettings {
    pub(crate) fn check(&self) -> Result<(), String> {
        check_duration("certificate.timeout", self.timeout, Duration::from_secs(5), Duration::from_secs(3600))?;
        if self.names.is_empty() || self.directories.is_empty() {
            return Err("certificate.names and certificate.directories must not be empty".into());
        }
        if !self.admin.ip().is_loopback() {
            return Err("certificate.admin must be a loopback address: the private key is sent unencrypted".into());
        }
        match self.directories.iter().find(|url| !url.starts_with("https://")) {
            Some(url) => Err(format!("certificate.directories: {url:?} is not an https:// URL")),
            None => Ok(()),
        }
    }
}
