//! The writer's [`Progress`], which it keeps in the cluster instead of in the database that it describes.

use std::time::Duration;

use tidings_common::task::run_blocking;
use tidings_private::directory::Progress;
use tidings_tracker::metadata::Mutation;
use tokio::time::Instant;

use crate::Adapter;
use crate::api::audit;
use crate::database::{Error, Result};

/// Each publication is a write to every node's disk.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(8);

pub(super) struct Memory<'a> {
    adapter: &'a Adapter,
    /// This node's own, which is ahead of the published one while it writes.
    pub progress: Progress,
    next_publication: Instant,
}

impl<'a> Memory<'a> {
    pub(super) fn new(adapter: &'a Adapter) -> Self {
        Self { adapter, progress: Progress::default(), next_publication: Instant::now() }
    }

    /// Returns the latest progress of any node; `None` if this cluster has never used the database.
    pub(super) fn recall(&self) -> Option<Progress> {
        match self.adapter.progress() {
            Some(published) if published.commits > self.progress.commits || published.hold.is_some() => Some(published),
            published if self.progress.witness.is_none() => published,
            _ => Some(self.progress.clone()),
        }
    }

    /// Returns the ID under which this cluster writes.
    pub(super) fn ledger(&self) -> Result<u64> {
        let known = self.recall().map(|progress| progress.ledger);
        known.or(self.adapter.private.accounting.ledger_id()).ok_or(Error::Unfit)
    }

    /// Goes on from `progress`, for a new session.
    pub(super) fn begin(&mut self, progress: Progress) -> &mut Self {
        self.progress = Progress { hold: None, ..progress };
        self.next_publication = Instant::now();
        self
    }

    /// Publishes this node's progress if that is due. It never ends a hold.
    pub(super) async fn publish(&mut self) -> Result<()> {
        if Instant::now() >= self.next_publication && !self.adapter.is_held() {
            self.release().await?;
        }
        Ok(())
    }

    /// Publishes this node's progress, and thereby ends any hold.
    pub(super) async fn release(&mut self) -> Result<()> {
        self.next_publication = Instant::now() + PUBLISH_INTERVAL;
        self.store(self.progress.clone()).await
    }

    /// Stops all nodes from writing.
    pub(super) async fn hold(&mut self, ledger: u64, cause: String) -> Result<()> {
        let known = self.recall().unwrap_or_default();
        self.store(Progress { ledger, hold: Some(cause), ..known }).await
    }

    async fn store(&self, progress: Progress) -> Result<()> {
        let Adapter { private, config, .. } = self.adapter;
        let row =
            Progress { writer: private.node_id().into(), flush_interval: config.settings.flush_interval, ..progress };
        let table = private.directory.site_progress.clone();
        run_blocking(move || table.write(Mutation::Put(vec![((), row)]), audit())).await?;
        Ok(())
    }
}
