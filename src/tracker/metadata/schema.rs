//! Traits that define a table.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::change::{ChangeHeader, ChangeKind};

/// A key and its value.
pub(crate) type Row<S> = (<S as Schema>::Key, <S as Schema>::Value);

type FindKeys<S> = fn(&<S as Schema>::Index, &[<S as Schema>::Key]) -> Vec<<S as Schema>::Key>;

/// The name, types and limits of a table.
pub trait Schema: Sized + 'static {
    /// Identifies the table on disk and between nodes.
    const NAME: &'static str;
    /// Maximum number of live rows.
    const MAX_ROWS: usize;
    /// For a set, whether a put or a deletion withdraws access. It then wins against a concurrent write of the other kind.
    const WITHDRAWAL: Option<ChangeKind> = None;
    /// Whether the table takes writes even after [`Metadata::close`](super::Metadata::close).
    const STAYS_OPEN: bool = false;
    /// Whether the rows are statistics, which have no say in who is served. A starting node copies such a table after the
    /// others, and answers its clients meanwhile.
    const IS_STATISTICS: bool = false;
    /// Finds the rows that others have made obsolete, among those related to the sorted keys that have just been written.
    ///
    /// They are dropped without a tombstone, so a row must stay obsolete for good. The result must be sorted.
    const OBSOLETE: Option<FindKeys<Self>> = None;

    /// Equal keys must serialize to equal bytes, because replicas compare checksums.
    type Key: Clone + Ord + Serialize + DeserializeOwned + Send + Sync;
    /// `()` for a set. Equal values must serialize to equal bytes.
    type Value: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync;
    /// `RowMap`, unless the table needs special lookups.
    type Index: Index<Self::Key, Self::Value>;

    /// Validates a row before it is written locally or accepted from another node.
    fn is_valid(_key: &Self::Key, _value: &Self::Value) -> bool {
        true
    }

    /// Combines the value of the last write with that of any other write to the key. `None` keeps it as it is.
    ///
    /// This lets a ban or revocation outlive a concurrent edit. It must return `None` or an equal value if `last` was
    /// derived from `other`, and repeated merging must end with the same value in any order.
    fn merge(_last: &Self::Value, _other: &Self::Value) -> Option<Self::Value> {
        None
    }

    /// Returns the text by which the history and the log may name a key.
    fn name_key(_key: &Self::Key) -> Option<String> {
        None
    }

    /// Writes the audit log entry for a local or remote change that has just been stored.
    fn log_change(_header: &ChangeHeader) {}
}

/// An ordered in-memory map of the live rows of a table.
///
/// Every write clones the index, so clones must share structure.
pub trait Index<K, V>: Clone + Default + Send + Sync {
    /// Returns the value of a key.
    fn get(&self, key: &K) -> Option<&V>;

    /// Inserts or overwrites rows, which are sorted by key and distinct.
    fn put(&mut self, rows: Vec<(K, V)>);

    /// Removes keys, which are sorted, distinct and present.
    fn delete(&mut self, keys: Vec<K>);

    /// Returns the first `limit` rows with keys greater than `after`, in order.
    fn page(&self, after: Option<&K>, limit: usize) -> Vec<(K, V)>;
}
