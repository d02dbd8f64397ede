//! The durable state of all accounts, as of their settled entries.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use redb::{ReadOnlyTable, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tidings_cluster::NodeId;
use tidings_common::database::Database;

use crate::account::Account;
use crate::batch::{Vector, encode};
use crate::entry::{AccountId, Stamp};
use crate::storage::{Result, decode};

/// The key is a user and a torrent.
type Key = (u32, u64);
/// The stamp of the checkpoint that last changed the account, and the encoded account.
type Value = (u64, &'static [u8]);

const ACCOUNTS: TableDefinition<'_, Key, Value> = TableDefinition::new("accounts");
/// An incomplete copy of another node's accounts.
const INCOMING: TableDefinition<'_, Key, Value> = TableDefinition::new("incoming");
const MANIFEST: TableDefinition<'_, (), &[u8]> = TableDefinition::new("manifest-1");

/// Describes the contents of a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Manifest {
    /// Covers exactly the entries that the accounts include.
    pub(crate) settled: Vector,
    /// The other nodes, each with the stamp up to which all of its entries have arrived.
    pub(crate) watermarks: BTreeMap<NodeId, Stamp>,
    /// The next account to check for expired client details.
    pub(crate) sweep_from: AccountId,
}

/// An encoded account and the stamp of its last change.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Row {
    pub(crate) id: AccountId,
    pub(crate) modified: Stamp,
    pub(crate) account: ByteBuf,
}

pub(crate) struct Checkpoint(Database);

/// A consistent view of a checkpoint.
pub(crate) struct Snapshot {
    pub manifest: Manifest,
    accounts: ReadOnlyTable<Key, Value>,
}

/// Write access to the accounts during a checkpoint.
pub(crate) struct Editor<'a> {
    accounts: Table<'a, Key, Value>,
}

const fn key(id: AccountId) -> Key {
    (id.user, id.torrent)
}

fn get(table: &impl ReadableTable<Key, Value>, id: AccountId) -> Result<Account> {
    table.get(key(id))?.map_or_else(|| Ok(Account::default()), |row| decode(row.value().1))
}

fn rows(table: &impl ReadableTable<Key, Value>, ids: RangeInclusive<AccountId>, limit: usize) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for row in table.range(key(*ids.start())..=key(*ids.end()))?.take(limit) {
        let (id, value) = row?;
        let ((user, torrent), (modified, account)) = (id.value(), value.value());
        rows.push(Row { id: AccountId { user, torrent }, modified: Stamp(modified), account: ByteBuf::from(account) });
    }
    Ok(rows)
}

impl Checkpoint {
    pub(crate) fn new(database: Database) -> Self {
        Self(database.with_schema(|transaction| {
            transaction.open_table(ACCOUNTS)?;
            Ok(transaction.open_table(MANIFEST).map(drop)?)
        }))
    }

    /// Takes a snapshot while holding the result of `lock`, and passes both to `read`.
    pub(crate) fn read<L, T>(
        &self,
        lock: impl FnOnce() -> L,
        read: impl FnOnce(L, Snapshot) -> Result<T>,
    ) -> Result<T> {
        self.0.with(|database| {
            let (guard, transaction) = (lock(), database.begin_read()?);
            let manifest = transaction.open_table(MANIFEST)?.get(())?.map(|row| decode(row.value())).transpose()?;
            read(
                guard,
                Snapshot { manifest: manifest.unwrap_or_default(), accounts: transaction.open_table(ACCOUNTS)? },
            )
        })
    }

    pub(crate) fn snapshot(&self) -> Result<Snapshot> {
        self.read(|| (), |(), snapshot| Ok(snapshot))
    }

    /// Changes accounts, and stores the manifest that `edit` returns, in one transaction.
    pub(crate) fn update(&self, edit: impl FnOnce(&mut Editor<'_>) -> Result<Manifest>) -> Result<()> {
        self.write(|transaction| {
            let manifest = edit(&mut Editor { accounts: transaction.open_table(ACCOUNTS)? })?;
            transaction.open_table(MANIFEST)?.insert((), &encode(&manifest)[..])?;
            Ok(())
        })
    }

    /// Stores a page of another node's accounts. The first page discards any earlier copy.
    pub(crate) fn stage(&self, rows: &[Row], is_first: bool) -> Result<()> {
        self.write(|transaction| {
            if is_first {
                transaction.delete_table(INCOMING)?;
            }
            let mut incoming = transaction.open_table(INCOMING)?;
            for row in rows {
                decode::<Account>(&row.account)?;
                incoming.insert(key(row.id), (row.modified.0, &row.account[..]))?;
            }
            Ok(())
        })
    }

    /// Replaces the accounts with the staged ones.
    pub(crate) fn install(&self, manifest: &Manifest) -> Result<()> {
        self.write(|transaction| {
            transaction.delete_table(ACCOUNTS)?;
            transaction.rename_table(INCOMING, ACCOUNTS)?;
            transaction.open_table(MANIFEST)?.insert((), &encode(manifest)[..])?;
            Ok(())
        })
    }

    fn write(&self, write: impl FnOnce(&WriteTransaction) -> Result<()>) -> Result<()> {
        self.0.with(|database| {
            let mut transaction = database.begin_write()?;
            // Otherwise, the first start after a crash would read the whole file.
            transaction.set_quick_repair(true);
            write(&transaction)?;
            Ok(transaction.commit()?)
        })
    }
}

impl Snapshot {
    /// Returns an empty account for an unknown key.
    pub(crate) fn get(&self, id: AccountId) -> Result<Account> {
        get(&self.accounts, id)
    }

    pub(crate) fn rows(&self, ids: RangeInclusive<AccountId>, limit: usize) -> Result<Vec<Row>> {
        rows(&self.accounts, ids, limit)
    }
}

impl Editor<'_> {
    /// Returns an empty account for an unknown key.
    pub(crate) fn get(&self, id: AccountId) -> Result<Account> {
        get(&self.accounts, id)
    }

    pub(crate) fn rows(&self, from: AccountId, limit: usize) -> Result<Vec<Row>> {
        rows(&self.accounts, from..=AccountId::MAX, limit)
    }

    pub(crate) fn put(&mut self, id: AccountId, modified: Stamp, account: &Account) -> Result<()> {
        Ok(self.accounts.insert(key(id), (modified.0, &encode(account)[..])).map(drop)?)
    }
}
