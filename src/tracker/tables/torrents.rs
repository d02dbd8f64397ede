//! What the node knows about torrents beyond their hashes: what their sources say, and who seeds them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use itertools::Itertools;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;
use tidings_api::{MAX_DESCRIBED_TORRENTS, MAX_NAME_BYTES, MAX_TORRENTS};
use tidings_protocol::{InfoHash, Torrent};

use crate::access::{Access, Hybrids, LayeredHashes};
use crate::metadata::{Audit, Index, MAX_CHANGE_ROWS, Metadata, MetadataError, Mutation, RowMap, Schema, Table};

/// The name of the table of details.
pub const TABLE: &str = "torrent-details";
pub(super) const SEEDED_TABLE: &str = "seeded-torrents";

/// What a torrent file or a magnet link says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Details {
    pub name: Option<Box<str>>,
    /// In bytes.
    pub size: Option<u64>,
    /// The second hash of a hybrid torrent.
    v2: Option<ByteArray<20>>,
    /// The hash of a file proves its details, whereas a link can say anything.
    is_from_file: bool,
}

impl Details {
    fn with(&self, torrent: &Torrent) -> Self {
        let name = torrent.name.as_ref().map(|name| name[..name.floor_char_boundary(MAX_NAME_BYTES)].into());
        let v2 = torrent.hybrid_info_hash.map(|hash| ByteArray::new(hash.0));
        if torrent.is_from_file() {
            Self { name, size: torrent.size, v2, is_from_file: true }
        } else if self.is_from_file {
            self.clone()
        } else {
            let name = name.or_else(|| self.name.clone());
            Self { name, size: torrent.size.or(self.size), v2: v2.or(self.v2), is_from_file: false }
        }
    }
}

/// The details of torrents, by their v1 hash if they have one. They outlive the entries of the lists while there is room.
pub struct DetailSchema;

impl Schema for DetailSchema {
    const NAME: &'static str = TABLE;
    const MAX_ROWS: usize = if cfg!(test) { 100 } else { MAX_DESCRIBED_TORRENTS };

    type Key = ByteArray<20>;
    type Value = Arc<Details>;
    type Index = DetailIndex;

    fn is_valid(_: &Self::Key, details: &Arc<Details>) -> bool {
        details.name.as_ref().is_none_or(|name| name.len() <= MAX_NAME_BYTES)
    }

    fn merge(last: &Arc<Details>, other: &Arc<Details>) -> Option<Arc<Details>> {
        (other.is_from_file && !last.is_from_file).then(|| other.clone())
    }
}

#[derive(Clone, Default)]
pub struct DetailIndex {
    rows: RowMap<ByteArray<20>, Arc<Details>>,
    hybrids: Hybrids,
    /// Whether two rows have paired one hash differently.
    has_conflict: bool,
}

impl DetailIndex {
    /// Decides conflicts by the rows alone, so that all nodes agree whatever has arrived first.
    fn resolve_conflicts(&mut self) {
        if !std::mem::take(&mut self.has_conflict) {
            return;
        }
        self.hybrids = Hybrids::default();
        for (key, details) in self.rows.iter().sorted_by_key(|(_, details)| !details.is_from_file) {
            self.has_conflict |= !self.hybrids.set(InfoHash(**key), details.v2.map(|v2| InfoHash(*v2)));
        }
    }
}

impl Index<ByteArray<20>, Arc<Details>> for DetailIndex {
    fn get(&self, key: &ByteArray<20>) -> Option<&Arc<Details>> {
        self.rows.get(key)
    }

    fn put(&mut self, rows: Vec<(ByteArray<20>, Arc<Details>)>) {
        for (key, details) in &rows {
            self.has_conflict |= !self.hybrids.set(InfoHash(**key), details.v2.map(|v2| InfoHash(*v2)));
        }
        self.rows.put(rows);
        self.resolve_conflicts();
    }

    fn delete(&mut self, keys: Vec<ByteArray<20>>) {
        for key in &keys {
            self.hybrids.set(InfoHash(**key), None);
        }
        self.rows.delete(keys);
    }

    fn page(&self, after: Option<&ByteArray<20>>, limit: usize) -> Vec<(ByteArray<20>, Arc<Details>)> {
        self.rows.page(after, limit)
    }
}

/// The listed torrents that have had a seeder, by their hashes, and those with a web seed, by their `web_seed_key`.
pub struct SeededSchema;

impl Schema for SeededSchema {
    const NAME: &'static str = SEEDED_TABLE;
    const MAX_ROWS: usize = MAX_TORRENTS;
    const IS_STATISTICS: bool = true;

    type Key = ByteArray<20>;
    type Value = ();
    type Index = LayeredHashes;
}

/// Returns the key that records a torrent's web seed.
///
/// Release 0.6.0 would drop a new field of the details, and refuse a backup with a new table. To that release, this key is
/// the hash of a torrent that nobody has listed, so it replicates and keeps the row.
fn web_seed_key(info_hash: InfoHash) -> ByteArray<20> {
    const MASK: &[u8; 20] = b"tidings/has-web-seed";
    ByteArray::new(std::array::from_fn(|at| info_hash.0[at] ^ MASK[at]))
}

/// The tables about torrents.
pub struct Torrents {
    details: Arc<Table<DetailSchema>>,
    seeded: Arc<Table<SeededSchema>>,
    pub(super) access: Arc<Access>,
}

impl Torrents {
    pub(super) fn open(metadata: &mut Metadata, access: Arc<Access>) -> Result<Self, MetadataError> {
        let observed = access.clone();
        let details = metadata.open_table::<DetailSchema>(move |snapshot| {
            let hybrids = &snapshot.index().hybrids;
            if hybrids.changes_since(observed.all_lists().hybrids()).next().is_some() {
                observed.update_replicated(|lists| lists.hybrids = hybrids.clone());
            }
        })?;
        Ok(Self { details, seeded: metadata.open_table(|_| {})?, access })
    }

    /// Returns the details of the torrent that has this hash, if any are known.
    pub fn details(&self, info_hash: InfoHash) -> Option<Arc<Details>> {
        let snapshot = self.details.snapshot();
        let DetailIndex { rows, hybrids, .. } = snapshot.index();
        rows.get(&ByteArray::new(hybrids.main(info_hash).0)).cloned()
    }

    /// Returns all details, by the v1 hash of their torrents. The copy shares its rows with the table.
    pub fn all_details(&self) -> RowMap<ByteArray<20>, Arc<Details>> {
        self.details.snapshot().index().rows.clone()
    }

    /// Stores what is new in the details of `torrents`. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the table is full, or cannot be written.
    pub(super) fn describe(&self, torrents: &[Torrent], audit: &Audit) -> Result<(), MetadataError> {
        self.details.update(audit, |index| {
            let mut rows = BTreeMap::<_, Arc<Details>>::new();
            for torrent in torrents.iter().filter(|torrent| torrent.has_details()) {
                let key = ByteArray::new(torrent.info_hash.0);
                let known = rows.get(&key).or(index.get(&key)).cloned().unwrap_or_default();
                rows.insert(key, Arc::new(known.with(torrent)));
            }
            rows.into_iter().collect()
        })?;
        self.store_web_seeds(torrents, audit)
    }

    /// Drops the details of the torrents for none of whose hashes `is_needed` holds. Blocks on disk I/O.
    pub(super) fn retain(&self, is_needed: impl Fn(&InfoHash) -> bool) -> Result<(), MetadataError> {
        let snapshot = self.details.snapshot();
        let hashes =
            |key: &ByteArray<20>, details: &Details| [*key].into_iter().chain(details.v2).map(|it| InfoHash(*it));
        let unneeded =
            snapshot.index().rows.iter().filter(|(key, details)| !hashes(key, details).any(|it| is_needed(&it)));
        let keys: Vec<_> = unneeded.map(|(key, _)| *key).collect();
        let audit = Audit::automatic("the table is full");
        delete(&self.seeded, keys.iter().map(|key| web_seed_key(InfoHash(**key))), &audit)?;
        delete(&self.details, keys.into_iter(), &audit)
    }

    /// Web seeds are not covered by the info hash, so a later file can drop them. A link without one says nothing.
    fn store_web_seeds(&self, torrents: &[Torrent], audit: &Audit) -> Result<(), MetadataError> {
        let key = |torrent: &Torrent| web_seed_key(torrent.info_hash);
        let present: BTreeSet<_> = torrents.iter().filter(|torrent| torrent.has_web_seed).map(key).collect();
        let absent = torrents.iter().filter(|torrent| torrent.is_from_file()).map(key);
        delete(&self.seeded, absent.filter(|key| !present.contains(key)), audit)?;
        if present.is_empty() {
            return Ok(());
        }
        self.seeded.update(audit, |_| present.into_iter().map(|key| (key, ())).collect())
    }

    /// Whether the file or link of the torrent with this v1 hash has named a web seed.
    pub fn has_web_seed(&self, info_hash: InfoHash) -> bool {
        self.seeded.snapshot().index().get(&web_seed_key(info_hash)).is_some()
    }

    /// Returns the torrents that have had a seeder.
    pub fn seeded(&self) -> LayeredHashes {
        self.seeded.snapshot().index().clone()
    }

    /// Adds to the torrents that have had a seeder. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the table cannot be written.
    pub fn add_seeded(&self, hashes: &[InfoHash]) -> Result<(), MetadataError> {
        self.seeded
            .update(&Audit::automatic("seeded"), |_| hashes.iter().map(|hash| (ByteArray::new(hash.0), ())).collect())
    }
}

/// Deletes those of any number of keys that a table has. Blocks on disk I/O.
fn delete<S: Schema>(table: &Table<S>, keys: impl Iterator<Item = S::Key>, audit: &Audit) -> Result<(), MetadataError> {
    let snapshot = table.snapshot();
    for keys in &keys.filter(|key| snapshot.index().get(key).is_some()).chunks(MAX_CHANGE_ROWS) {
        table.write(Mutation::Delete(keys.collect()), audit.clone())?;
    }
    Ok(())
}
