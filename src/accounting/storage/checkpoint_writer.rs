//! Moves entries from memory into the checkpoint.
//!
//! Any node can propose a *checkpoint*, and all that hear of it settle the entries up to its stamp. Nodes that have received
//! the same entries then have identical checkpoints, so comparing two digests verifies all accounts. No node waits for
//! another.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Result;
use super::accounts::Accounts;
use crate::batch::Batch;
use crate::entry::{AccountId, Entry, LedgerTime};
use crate::history::Losses;

/// Number of accounts that a compaction compacts.
const COMPACTION_LEN: usize = 32_768;

/// The instructions for a checkpoint. Of two checkpoints, the greater one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct CheckpointRequest {
    /// The entries up to this whole second are settled.
    #[serde(rename = "through")]
    pub up_to: LedgerTime,
    /// Absent from a checkpoint that only serves to repair a difference or to save memory.
    #[serde(rename = "sweep")]
    pub compaction: Option<HistoryCompaction>,
}

/// Compaction of the histories that a checkpoint changes, and of [`COMPACTION_LEN`] others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct HistoryCompaction {
    pub from: AccountId,
    /// All nodes have had the same entries up to this stamp.
    pub stable: LedgerTime,
    /// The proposer's time in seconds since the Unix epoch.
    pub now: u32,
}

/// A checkpoint in progress. It is written in steps, between which queries can run.
pub(crate) struct CheckpointWriter {
    request: CheckpointRequest,
    /// What this node does of the checkpoint's compaction.
    compaction: Option<HistoryCompaction>,
    batches: Vec<Arc<Batch>>,
    /// The work that is left, with the lowest account last.
    work: Vec<(AccountId, Work)>,
    /// Where the next compaction begins.
    compact_from: Option<AccountId>,
    entries: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Add { batch: u32, entry: u32 },
    Compact,
}

impl CheckpointWriter {
    pub(crate) const fn is_done(&self) -> bool {
        self.work.is_empty()
    }

    /// Returns the number of entries that it settles.
    pub(crate) const fn entries(&self) -> usize {
        self.entries
    }
}

impl Accounts {
    /// Lists the entries of a checkpoint and the accounts of `compaction`, by account.
    pub(crate) fn begin_checkpoint(
        &mut self,
        request: CheckpointRequest,
        compaction: Option<HistoryCompaction>,
    ) -> CheckpointWriter {
        let batches = self.unsettled().batches().to_vec();
        let mut work = Vec::new();
        for (batch, source) in (0..).zip(&batches) {
            let settled = (0..).zip(source.split_at(request.up_to).0);
            work.extend(settled.map(|(entry, recorded)| (recorded.account, Work::Add { batch, entry })));
        }
        let entries = work.len();
        let mut compact_from = None;
        if let Some(compaction) = compaction {
            let mut ids = self.checkpoint.accounts(compaction.from..=AccountId::MAX).map(|(id, _)| id);
            work.extend(ids.by_ref().take(COMPACTION_LEN).map(|id| (id, Work::Compact)));
            compact_from = Some(ids.next().unwrap_or_default());
        }
        work.sort_unstable_by(|one, other| other.cmp(one));
        CheckpointWriter { request, compaction, batches, work, compact_from, entries }
    }

    /// Writes the next `len` accounts. After a crash, the journal may repeat their entries, which changes nothing.
    pub(crate) fn settle(
        &mut self,
        writer: &mut CheckpointWriter,
        len: usize,
        now: LedgerTime,
        mut count: impl FnMut(Losses),
    ) -> Result<()> {
        let CheckpointWriter { batches, work, compaction, .. } = writer;
        let mut inputs = BTreeMap::<AccountId, Vec<&Entry>>::new();
        while let Some((id, work)) = work.pop_if(|(id, _)| inputs.len() < len || inputs.contains_key(id)) {
            let entries = inputs.entry(id).or_default();
            if let Work::Add { batch, entry } = work {
                entries.push(&batches[batch as usize].entries[entry as usize]);
            }
        }
        // An archive of what is left after damage could displace the announces that other nodes still have.
        let compaction = compaction.map(|compaction| {
            if self.checkpoint.has_loss() {
                HistoryCompaction { stable: LedgerTime::ZERO, ..compaction }
            } else {
                compaction
            }
        });
        self.checkpoint.update(now, inputs, |history, mut entries| {
            if !entries.is_empty() {
                // The order of arrival differs between nodes.
                entries.sort_by_key(|entry| entry.stamp);
                count(history.add(entries));
            }
            if let Some(HistoryCompaction { stable, now, .. }) = compaction {
                history.compact(stable, now);
            }
        })?;
        Ok(())
    }

    /// Commits a settlement that is done, and drops its entries from memory.
    pub(crate) fn finish_checkpoint(&mut self, writer: &CheckpointWriter) -> Result<()> {
        self.checkpoint.commit_request(writer.request, writer.compact_from)?;
        self.unsettled().evict(writer.batches.len(), writer.request.up_to);
        Ok(())
    }
}
