//! The access lists and stored settings that a host gets from the issuer when it joins.
//!
//! They wait in a file of their own, because a standalone node may still have the tables open. The node merges them at
//! its next start, so it denies what its cluster denies even if it reaches no other node.

use std::io;

use tidings_api::AclName;
use tidings_common::faults;
use tidings_common::volume::Volume;

use super::Tables;
use crate::metadata::{MetadataError, TableCursor, TablePart, TableRestore};

const DIRECTORY: &str = "join";
const FILE: &str = "join/lists";

/// Keeps the result of [`Tables::export_lists`] for the next start of the node on `volume`. Blocks on disk I/O.
///
/// # Errors
/// If the file cannot be written.
pub fn store_joined_lists(volume: &dyn Volume, lists: &[u8]) -> io::Result<()> {
    let _lock = volume.lock(DIRECTORY)?;
    let file = volume.file(FILE)?;
    file.set_len(0)?;
    file.write_at(0, lists)?;
    file.sync()
}

impl Tables {
    /// Encodes the access lists and the settings for a joining host. The result is empty if this node lacks them. Blocks on disk I/O.
    ///
    /// # Errors
    /// If a table is unreadable.
    pub fn export_lists(&self) -> Result<Vec<u8>, MetadataError> {
        let mut bytes = Vec::new();
        let tables =
            AclName::ALL.into_iter().map(AclName::as_str).chain([super::settings::TABLE, super::torrents::TABLE]);
        for table in tables.filter(|_| self.metadata.is_complete()) {
            let mut cursor = Some(TableCursor::of(table));
            while let Some(at) = cursor {
                let part = self.metadata.backup_part(&at)?;
                rmp_serde::encode::write_named(&mut bytes, &part).map_err(|_| MetadataError::Malformed)?;
                cursor = part.next.filter(TableCursor::is_within_table);
            }
        }
        Ok(bytes)
    }

    /// Merges and then deletes the lists of [`store_joined_lists`], if there are any. Blocks on disk I/O.
    ///
    /// # Errors
    /// If they are unreadable or cannot be stored.
    pub fn import_joined_lists(&self) -> io::Result<()> {
        let volume = self.metadata.volume();
        // The lock file of the directory stays after the lists are gone.
        let has_lists = volume.list(DIRECTORY).unwrap_or_default().iter().any(|name| FILE.ends_with(name));
        if !has_lists || faults::IGNORE_JOINED_LISTS.is_on() {
            return Ok(());
        }
        let file = volume.file(FILE)?;
        let mut bytes = vec![0; file.size()? as usize];
        file.read_at(0, &mut bytes)?;
        if self.roster.list().is_empty() {
            // What a standalone node has stored for itself must not change the cluster.
            self.settings.forget().map_err(io::Error::other)?;
        }
        let mut rest = bytes.as_slice();
        let mut restore = TableRestore::default();
        while !rest.is_empty() {
            let part: TablePart = rmp_serde::from_read(&mut rest).map_err(io::Error::other)?;
            restore.add(&self.metadata, &part).map_err(io::Error::other)?;
        }
        volume.remove(FILE)
    }
}
