//! Detects that the node has lost its network for good.
//!
//! When the container that owns a shared network namespace restarts, it gets a new namespace, and Docker removes the
//! interfaces from the old one. A node that stays there still answers health checks on loopback, but nobody else.

use std::time::Duration;

use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Resolves once all interfaces that have carried traffic are removed. One that is only down does not count, because it
/// can come back. Never resolves on a host that has always had only loopback.
pub(super) async fn lost() {
    let mut used: Vec<String> = Vec::new();
    loop {
        // An unreadable file says nothing about the network.
        if let Ok(mut interfaces) = procfs::net::dev_status() {
            interfaces.remove("lo");
            let had_network = !used.is_empty();
            // Kernel modules add idle interfaces, such as `tunl0`, to every namespace.
            interfaces.retain(|name, interface| interface.sent_packets > 0 || used.contains(name));
            used = interfaces.into_keys().collect();
            if had_network && used.is_empty() {
                return;
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}
