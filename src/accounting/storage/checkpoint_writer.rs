//! Moves entries from memory into the checkpoint.
//!
//! Any node can propose a *cut*, and all that hear of it settle the entries up to its stamp. Nodes that have received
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

/// Number of accounts that a sweep compacts.
const SWEEP_LEN: usize = 32_768;

/// The instructions for a checkpoint. Of two cuts, the greater one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Cut {
    /// The entries up to this whole second are settled.
    pub through: LedgerTime,
    /// Absent from a cut that only serves to repair a difference or to save memory.
    pub sweep: Option<Sweep>,
}

/// Compaction of the histories that a cut changes, and of [`SWEEP_LEN`] others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Sweep {
    pub from: AccountId,
    /// All nodes have had the same entries up to this stamp.
    pub stable: LedgerTime,
    /// The proposer's time in seconds since the Unix epoch.
    pub now: u32,
}

/// A checkpoint in progress. It is written in steps, between which queries can run.
pub(crate) struct Settlement {
    cut: Cut,
    /// What this node does of the cut's sweep.
    sweep: Option<Sweep>,
    batches: Vec<Arc<Batch>>,
    /// The work that is left, with the lowest account last.
    work: Vec<(AccountId, Work)>,
    /// Where the next sweep begins.
    sweep_from: Option<AccountId>,
    entries: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Add { batch: u32, entry: u32 },
    Sweep,
}

impl Settlement {
    pub(crate) const fn is_done(&self) -> bool {
        self.work.is_empty()
    }

    /// Returns the number of entries that it settles.
    pub(crate) const fn entries(&self) -> usize {
        self.entries
    }
}

impl Accounts {
    /// Lists the entries of a cut and the accounts of `sweep`, by account.
    pub(crate) fn begin_settlement(&mut self, cut: Cut, sweep: Option<Sweep>) -> Settlement {
        let batches = self.unsettled().batches().to_vec();
        let mut work = Vec::new();
        for (batch, source) in (0..).zip(&batches) {
            let settled = (0..).zip(source.split_at(cut.through).0);
            work.extend(settled.map(|(entry, recorded)| (recorded.account, Work::Add { batch, entry })));
        }
        let entries = work.len();
        let mut sweep_from = None;
        if let Some(sweep) = sweep {
            let mut ids = self.checkpoint.accounts(sweep.from..=AccountId::MAX).map(|(id, _)| id);
            work.extend(ids.by_ref().take(SWEEP_LEN).map(|id| (id, Work::Sweep)));
            sweep_from = Some(ids.next().unwrap_or_default());
        }
        work.sort_unstable_by(|one, other| other.cmp(one));
        Settlement { cut, sweep, batches, work, sweep_from, entries }
    }

    /// Writes the next `len` accounts. After a crash, the journal may repeat their entries, which changes nothing.
    pub(crate) fn settle(
        &mut self,
        settlement: &mut Settlement,
        len: usize,
        now: LedgerTime,
        mut count: impl FnMut(Losses),
    ) -> Result<()> {
        let Settlement { batches, work, sweep, .. } = settlement;
        let mut inputs = BTreeMap::<AccountId, Vec<&Entry>>::new();
        while let Some((id, work)) = work.pop_if(|(id, _)| inputs.len() < len || inputs.contains_key(id)) {
            let entries = inputs.entry(id).or_default();
            if let Work::Add { batch, entry } = work {
                entries.push(&batches[batch as usize].entries[entry as usize]);
            }
        }
        // An archive of what is left after damage could displace the announces that other nodes still have.
        let sweep = sweep
            .map(|sweep| if self.checkpoint.has_loss() { Sweep { stable: LedgerTime::ZERO, ..sweep } } else { sweep });
        self.checkpoint.update(now, inputs, |history, mut entries| {
            if !entries.is_empty() {
                // The order of arrival differs between nodes.
                entries.sort_by_key(|entry| entry.stamp);
                count(history.add(entries));
            }
            if let Some(Sweep { stable, now, .. }) = sweep {
                history.compact(stable, now);
            }
        })?;
        Ok(())
    }

    /// Commits a settlement that is done, and drops its entries from memory.
    pub(crate) fn finish_settlement(&mut self, settlement: &Settlement) -> Result<()> {
        self.checkpoint.commit_cut(settlement.cut, settlement.sweep_from)?;
        self.unsettled().evict(settlement.batches.len(), settlement.cut.through);
        Ok(())
    }
}
