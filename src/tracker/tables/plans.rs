//! The table of change plans, which are opaque to the node.
//!
//! Edge agents derive their state by replaying every plan from the first, so rows never expire. Otherwise anyone with
//! the admin token could also undo approved plans by flooding the table. A rolling quota limits its growth instead.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_api::PublishedPlan;
use tidings_common::clock::Clock;

use crate::metadata::{Audit, ChangeHeader, Metadata, MetadataError, Mutation, RowMap, Schema, Table};

const MAX_PLAN_BYTES: usize = 16_384;
pub(super) const MAX_PLANS_PER_YEAR: usize = if cfg!(test) { 5 } else { 3652 };
pub(super) const YEAR_MILLIS: u64 = 365 * 24 * 3600 * 1000;

struct PlanSchema;

/// Orders plans identically on all nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
struct PlanKey {
    unix_millis: u64,
    /// Random; separates plans published concurrently on different nodes.
    nonce: u64,
}

#[derive(Clone, PartialEq, Deserialize, Serialize)]
struct PlanRow {
    author: String,
    text: String,
}

impl Schema for PlanSchema {
    const NAME: &'static str = "plans";
    const MAX_ROWS: usize = 25 * MAX_PLANS_PER_YEAR;

    type Key = PlanKey;
    type Value = PlanRow;
    type Index = RowMap<PlanKey, PlanRow>;

    fn is_valid(_: &PlanKey, row: &PlanRow) -> bool {
        is_valid_text(&row.text) && row.author.chars().count() <= tidings_api::MAX_AUTHOR
    }

    fn log_change(header: &ChangeHeader) {
        // The edge agents log the outcome.
        let Audit { author, reason } = &header.audit;
        tracing::debug!(event = "plan_published", author, reason, "change plan published");
    }
}

fn is_valid_text(text: &str) -> bool {
    (1..=MAX_PLAN_BYTES).contains(&text.len()) && !text.chars().any(char::is_control)
}

/// Failure to publish a plan.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error("a plan must be a line of at most 16 KiB")]
    InvalidText,
    #[error("the quota of {MAX_PLANS_PER_YEAR} plans in 365 days is exhausted")]
    QuotaExceeded,
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// The published change plans.
pub struct PlanTable {
    table: Arc<Table<PlanSchema>>,
    clock: Arc<dyn Clock>,
    /// Makes the duplicate and quota checks atomic with the write.
    publishing: Mutex<()>,
}

impl PlanTable {
    pub(super) fn open(metadata: &mut Metadata, clock: Arc<dyn Clock>) -> Result<Self, MetadataError> {
        Ok(Self { table: metadata.open_table(|_| {})?, clock, publishing: Mutex::default() })
    }

    /// Returns all plans in order of publication.
    pub fn list(&self) -> Vec<PublishedPlan> {
        let snapshot = self.table.snapshot();
        let rows = snapshot.index().iter().cloned();
        rows.map(|(key, PlanRow { author, text })| PublishedPlan { time_unix_millis: key.unix_millis, author, text })
            .collect()
    }

    /// Appends a plan unless it is already present. `nonce` must be random. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the text is invalid, the quota is exhausted, or the plan cannot be stored.
    pub fn publish(&self, text: &str, audit: Audit, nonce: u64) -> Result<(), PlanError> {
        let text = text.trim();
        if !is_valid_text(text) {
            return Err(PlanError::InvalidText);
        }
        let _publishing = self.publishing.lock();
        let snapshot = self.table.snapshot();
        let now = self.clock.now().wall_millis;
        let plans = snapshot.index();
        if plans.iter().any(|(_, row)| row.text == text) {
            self.table.note_write();
            return Ok(());
        }
        if plans.seek(|key| key.unix_millis < now.saturating_sub(YEAR_MILLIS)).count() >= MAX_PLANS_PER_YEAR {
            return Err(PlanError::QuotaExceeded);
        }
        // After all known plans, even if the clock has been set back.
        let unix_millis = plans.iter().next_back().map_or(now, |(last, _)| now.max(last.unix_millis.saturating_add(1)));
        let row = PlanRow { author: audit.author.clone(), text: text.to_owned() };
        self.table.write(Mutation::Put(vec![(PlanKey { unix_millis, nonce }, row)]), audit)?;
        Ok(())
    }
}
