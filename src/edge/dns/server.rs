//! Common interface of DNS providers.

use async_trait::async_trait;
use futures_util::future::join_all;

use super::changeset::{ChangeSet, Records};
use super::error::DnsError;

/// An authoritative name server with writable records. Reads bypass resolver caches.
#[async_trait]
pub trait DnsServer: Send + Sync {
    /// Display name for logs and command output.
    fn name(&self) -> String;

    /// Whether the server supports weighted responses.
    fn supports_weights(&self) -> bool;

    /// Checks that the server is configured to serve weighted records.
    ///
    /// # Errors
    /// Returns [`DnsError::LuaDisabled`] if it would store them but answer without any address.
    async fn check_weights(&self) -> Result<(), DnsError> {
        Ok(())
    }

    /// Whether updates are an atomic compare-and-swap.
    fn supports_cas(&self) -> bool;

    /// Reads the A, AAAA and TXT records of `names`. Answers synthesized from a wildcard are not records.
    ///
    /// # Errors
    /// Returns [`DnsError::Alias`] if one of the names is a CNAME.
    async fn read(&self, names: &[String]) -> Result<Records, DnsError>;

    /// Reads the zone's SOA serial, or returns 0 if the provider does not maintain one.
    async fn serial(&self) -> Result<u32, DnsError>;

    /// Applies all changes or none. Raises the zone's serial to `serial` if the provider allows it.
    ///
    /// # Errors
    /// Returns [`DnsError::Conflict`] if a precondition fails. After a timeout, the update may still have applied.
    async fn update(&self, change_set: &ChangeSet, serial: u32) -> Result<(), DnsError>;

    /// Waits until the last update is visible on all of the provider's name servers.
    async fn wait_for_propagation(&self) -> Result<(), DnsError> {
        Ok(())
    }
}

/// Returns a serial above that of every reachable server: normally `now`, in Unix seconds.
pub(crate) async fn next_serial(servers: &[Box<dyn DnsServer>], now: u32) -> u32 {
    let serials = join_all(servers.iter().map(|server| server.serial())).await;
    let greatest = serials.into_iter().flatten().max().unwrap_or_default();
    now.max(greatest.saturating_add(1))
}
