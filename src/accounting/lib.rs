//! Upload and download accounting that survives the loss of a node.
//!
//! The node that receives an announce stamps its absolute counters and appends them to its *journal*. It answers once
//! another node has stored them. Every node receives every entry, and an [`Account`] is a function of the set of its
//! entries, so duplicates and reordering are harmless.
//!
//! Entries that no missing entry can precede are *settled*: they are folded into the *checkpoint* and dropped from the
//! journal. `docs/design/accounting.md` gives the rationale and the limits.

#![warn(missing_docs, unreachable_pub)]

mod account;
mod batch;
mod checkpoint;
mod entry;
mod journal;
mod ledger;
mod replication;
mod service;
mod settlement;
mod storage;
#[cfg(test)]
mod tests;
mod timeline;

pub use account::{Account, Baseline, Observation, Stream, Totals};
pub use batch::{Batch, Origin};
pub use entry::{AccountId, Client, Counters, Entry, Factors, Report, Stamp};
pub use ledger::{Changes, Page};
pub use replication::{AccountingRequest, AccountingService};
pub use service::{Accounting, Metrics, Options, Recorded, Unrecorded};
pub use storage::{Storage, StorageError};
pub use timeline::{Timeline, Write};
