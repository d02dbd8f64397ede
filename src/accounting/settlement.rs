//! Decides when entries move into the checkpoint, and when they leave the journal.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::sleep;

use crate::checkpoint::Manifest;
use crate::entry::Stamp;
use crate::service::Accounting;
use crate::storage::Result;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Allowance for entries of a crashed node that are still in flight to a third one.
const SETTLE_DELAY: Duration = Duration::from_secs(3);
/// After a start, a node gives the others this long to report before it lets anything expire.
const STARTUP_GRACE: Duration = Duration::from_mins(10);

impl Accounting {
    /// Returns a stamp up to which this node has the entries of all nodes, apart from nodes that have been unreachable
    /// for longer than the retention.
    pub fn watermark(self: &Arc<Self>) -> Stamp {
        let sealed = self.seal();
        let watermark = self.remotes.lock().0.values().map(|remote| remote.watermark).fold(sealed, Stamp::min);
        watermark.minus(SETTLE_DELAY).max(self.expiry())
    }

    /// Returns the stamp before which this node no longer waits for others.
    fn expiry(&self) -> Stamp {
        let retention = self.options.retention;
        if self.clock.uptime() < STARTUP_GRACE.min(retention) { Stamp(0) } else { self.now().minus(retention) }
    }

    /// Settles entries and trims the journal. Never returns.
    pub async fn run_checkpoints(self: Arc<Self>) {
        let mut last = (self.clock.uptime(), self.unsettled_len());
        loop {
            sleep(POLL_INTERVAL).await;
            let (len, max) = (self.unsettled_len(), self.options.max_unsettled);
            let is_due = self.clock.uptime().saturating_sub(last.0) >= self.options.checkpoint_interval;
            if !is_due && len < last.1 + max / 4 && len < max {
                continue;
            }
            let _settling = self.settling.lock().await;
            let (this, watermark) = (self.clone(), self.watermark());
            if let Err(error) = self.storage.run(move || this.checkpoint(watermark)).await {
                self.metrics.storage_errors.fetch_add(1, Relaxed);
                tracing::error!(event = "checkpoint_failed", %error, "cannot write the accounting checkpoint");
                sleep(RETRY_DELAY).await;
            }
            last = (self.clock.uptime(), self.unsettled_len());
        }
    }

    fn checkpoint(&self, mut horizon: Stamp) -> Result<()> {
        if self.unsettled_len() >= self.options.max_unsettled {
            horizon = horizon.max(self.ledger.median_stamp());
        }
        // A commit that reported an error may have reached the disk.
        let previous = self.storage.checkpoint.snapshot()?.manifest;
        let (expiry, mut settled) = (self.expiry(), self.log.lock().stored.capped(|_| horizon));
        settled.merge(&previous.settled);
        let watermarks = {
            let mut remotes = self.remotes.lock();
            remotes.0.retain(|_, remote| remote.last_seen >= expiry);
            remotes.0.iter().map(|(id, remote)| (id.clone(), remote.watermark)).collect()
        };
        let manifest = Manifest { settled: settled.clone(), watermarks, sweep_from: previous.sweep_from };
        if settled != previous.settled || !manifest.watermarks.keys().eq(previous.watermarks.keys()) {
            let flagged = self.ledger.settle(&previous.settled, manifest, self.now().max(horizon))?;
            self.metrics.flagged.fetch_add(flagged, Relaxed);
        } else {
            self.ledger.evict(&settled);
        }
        self.log.lock().settled.clone_from(&settled);

        let remotes = self.remotes.lock();
        let settled_by_all = |origin| remotes.0.values().map(|remote| remote.settled.get(origin)).min();
        let unneeded = settled.capped(|origin| settled_by_all(origin).unwrap_or(Stamp(u64::MAX)).max(expiry));
        drop(remotes);
        self.storage.journal.trim(&unneeded)
    }

    /// Replaces the checkpoint with the staged copy that `manifest` describes.
    pub(crate) fn install(&self, manifest: Manifest) -> Result<()> {
        let own = self.storage.checkpoint.snapshot()?.manifest;
        // Readers skip these entries until the new checkpoint, which lacks them, is visible.
        self.replay(manifest.settled.clone(), &own.settled)?;
        let manifest = Manifest { watermarks: own.watermarks, ..manifest };
        self.storage.checkpoint.install(&manifest)?;
        self.ledger.evict(&manifest.settled);
        self.ledger.cancel_subscription();
        let mut log = self.log.lock();
        log.received.merge(&manifest.settled);
        log.stored.merge(&manifest.settled);
        log.settled = manifest.settled;
        Ok(())
    }
}
