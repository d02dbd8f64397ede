//! Simulated network partitions.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// The set of isolated regions, shared by all relay tasks.
#[derive(Clone, Debug)]
pub(super) struct Cuts(watch::Sender<BTreeSet<&'static str>>);

impl Default for Cuts {
    fn default() -> Self {
        Self(watch::Sender::new(BTreeSet::new()))
    }
}

impl Cuts {
    /// Isolates a region. Returns `false` if it was already isolated.
    pub(super) fn cut(&self, region: &'static str) -> bool {
        self.0.send_if_modified(|cut| cut.insert(region))
    }

    /// Reconnects all regions. Returns `false` if none was isolated.
    pub(super) fn heal(&self) -> bool {
        self.0.send_if_modified(|cut| !std::mem::take(cut).is_empty())
    }

    pub(super) fn list(&self) -> Vec<String> {
        self.0.borrow().iter().map(|region| (*region).to_owned()).collect()
    }

    /// Whether traffic passes between two regions. Traffic of unknown origin passes only if no region is isolated.
    pub(super) fn connected(&self, from: Option<&str>, to: &str) -> bool {
        connected(&self.0.borrow(), from, to)
    }

    /// Waits until the regions are connected. Returns `false` on timeout.
    pub(super) async fn wait(&self, from: Option<&str>, to: &str, max_wait: Duration) -> bool {
        let mut changes = self.0.subscribe();
        let waited = timeout(max_wait, changes.wait_for(|cut| connected(cut, from, to))).await;
        matches!(waited, Ok(Ok(_)))
    }
}

fn connected(cut: &BTreeSet<&'static str>, from: Option<&str>, to: &str) -> bool {
    match from {
        Some(from) => from == to || !cut.contains(from) && !cut.contains(to),
        None => cut.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_region_reaches_only_itself() {
        let cuts = Cuts::default();
        assert!(cuts.cut("eu") && !cuts.cut("eu"));
        for (from, to, reached) in [
            (Some("eu"), "eu", true),
            (Some("eu"), "us", false),
            (Some("us"), "eu", false),
            (Some("us"), "ap", true),
            (None, "ap", false),
        ] {
            assert_eq!(cuts.connected(from, to), reached, "{from:?} {to}");
        }
        assert!(cuts.heal() && !cuts.heal());
        assert!(cuts.connected(Some("eu"), "us"));
    }
}
