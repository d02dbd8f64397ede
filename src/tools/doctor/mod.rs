//! The advice of `tidings doctor`: kernel and network settings of a host that a busy tracker outgrows.
//!
//! Whether a cluster is healthy is decided by its health conditions alone, so advice is never an error. Each group of
//! checks first gathers facts, and then evaluates them without I/O.

mod host;
mod network;
mod report;
#[cfg(test)]
mod tests;

use tidings_config::Settings;

use self::host::HostFacts;
use self::network::NetworkFacts;
pub use self::report::Report;

/// Inspects this host for a node with `settings`. A node that `is_running` reports its own open file limit.
pub fn inspect(settings: &Settings, is_running: bool) -> Report {
    let mut report = Report::default();
    let host = HostFacts::gather();
    host.check(settings, &mut report);
    if !is_running {
        host.check_descriptors(settings, &mut report);
    }
    NetworkFacts::gather().check(settings, &mut report);
    report
}
