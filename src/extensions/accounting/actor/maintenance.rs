//! Care of the files: scrubbing, compaction, and space for a full disk.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ractor::ActorRef;
use tidings_common::faults;
use tokio::time::sleep;

use super::{Ledger, Message, Shared};
use crate::storage::Result;
use crate::timing::{CHECKPOINT_TIME, SILENCE, TICK};

/// Space that is set aside for a checkpoint on a full disk, unless that is more than an eighth of the free space.
const RESERVE_BYTES: u64 = 16 << 20;

impl Ledger {
    pub(super) fn start_maintenance(&mut self, myself: &ActorRef<Message>) {
        let shared = self.shared.clone();
        self.spawn_silent(async move { shared.reserve_space().await });
        self.spawn_silent(purge_daily(self.shared.clone()));
        if !faults::SKIP_SCRUB.is_on() {
            self.spawn_silent(scrub_accounts(self.shared.clone()));
            self.spawn_silent(scrub_journal(self.shared.clone(), myself.clone()));
        }
    }

    /// On a stalled disk, these tasks pile up only until the next checkpoint begins.
    pub(super) fn measure_space(&mut self, myself: &ActorRef<Message>) {
        let shared = self.shared.clone();
        self.spawn(myself, async move {
            let volume = shared.volume.clone();
            // In turn with the jobs of the accounts, so that a stalled disk blocks only one thread.
            Message::Measured(shared.accounts.run(move |_| volume.available()).await)
        });
    }
}

async fn purge_daily(shared: Arc<Shared>) {
    let mut pause = CHECKPOINT_TIME;
    loop {
        sleep(pause).await;
        let now = shared.clock.now().wall_seconds();
        let volume = shared.volume.clone();
        let step = shared.accounts.run(move |accounts| accounts.checkpoint.purge(now, volume.available())).await;
        pause = shared.pause_after(step.map(|has_more| if has_more { TICK } else { CHECKPOINT_TIME }));
    }
}

async fn scrub_accounts(shared: Arc<Shared>) {
    // Opening has just verified everything.
    let mut pause = SILENCE;
    loop {
        sleep(pause).await;
        let damages = shared.summary.borrow().damages;
        pause = shared.pause_after(shared.accounts.run(|accounts| accounts.checkpoint.scrub()).await);
        if shared.summary.borrow().damages > damages {
            shared.compact().await;
        }
    }
}

async fn scrub_journal(shared: Arc<Shared>, ledger: ActorRef<Message>) {
    let mut pause = SILENCE;
    loop {
        sleep(pause).await;
        let (result, damage) = shared.journal.run(|journal| (journal.scrub(), journal.damage())).await;
        pause = shared.pause_after(result);
        let _ = ledger.cast(Message::JournalScrubbed(damage));
    }
}

impl Shared {
    /// Returns the time until the next step of a scrub or a purge.
    fn pause_after(&self, step: Result<Duration>) -> Duration {
        match step {
            Ok(pause) => pause,
            Err(error) => {
                self.metrics.storage_errors.fetch_add(1, Relaxed);
                tracing::debug!(event = "maintenance_failed", %error, "cannot maintain the accounting files");
                SILENCE
            }
        }
    }

    /// Removes superseded rows and damaged files, in steps between which queries can run.
    pub(crate) async fn compact(&self) {
        loop {
            let volume = self.volume.clone();
            match self.accounts.run(move |accounts| accounts.checkpoint.compact(volume.available())).await {
                Ok(true) => {}
                Ok(false) => return,
                // It needs some space itself, and must not stop a checkpoint that would free more.
                Err(error) => {
                    return tracing::debug!(event = "compaction_failed", %error, "cannot compact the accounts");
                }
            }
        }
    }

    pub(super) async fn reserve_space(&self) {
        let volume = self.volume.clone();
        // Not every file system can reserve space. The journal then still starts a checkpoint before it is full.
        let _ = self.volume.run(move || volume.reserve(RESERVE_BYTES.min(volume.available() / 8).max(1))).await;
    }

    pub(super) async fn release_space(&self) {
        let volume = self.volume.clone();
        // On a disk that fails for another reason, the checkpoint reports the error.
        let _ = self.volume.run(move || volume.reserve(0)).await;
    }
}
