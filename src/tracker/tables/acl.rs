//! The four access control list tables, and the text form of their entries.

use std::sync::Arc;

use ipnet::IpNet;
use serde_bytes::ByteArray;
use tidings_api::{AclAction, AclChange, AclName, AclPage, AclRequest, AclResponse, AclSummary};
use tidings_protocol::InfoHash;

use crate::access::grammar::{ClientGrammar, Grammar, InvalidEntry, NetworkGrammar, Parser, TorrentGrammar};
use crate::access::{Access, LayeredHashes, NetworkIndex, ReplicatedLists, is_client_prefix};
use crate::metadata::{
    Audit, ChangeHeader, ChangeKind, Index, MAX_CHANGE_ROWS, Metadata, MetadataError, Mutation, Reinstate, Removals,
    RowMap, Schema, Table, Unchanged,
};

/// A withdrawal of up to this many entries is always stored. A larger one is an import, which must be cheap to repeat.
const MAX_REPEATED_ENTRIES: usize = 1024;

macro_rules! acl_schema {
    ($(#[$doc:meta])* $name:ident: $key:ty, $index:ty, $withdrawal:expr) => {
        $(#[$doc])*
        pub struct $name;

        impl Schema for $name {
            const NAME: &'static str = AclName::$name.as_str();
            const MAX_ROWS: usize = AclName::$name.limit();
            const WITHDRAWAL: Option<ChangeKind> = Some($withdrawal);

            type Key = $key;
            type Value = ();
            type Index = $index;

            fn is_valid(key: &$key, (): &()) -> bool {
                key.is_canonical()
            }

            fn name_key(key: &$key) -> Option<String> {
                AclName::$name.has_torrents().then(|| key.to_text())
            }

            fn log_change(header: &ChangeHeader) {
                log_change(AclName::$name, header);
            }
        }

        impl Reinstate for $name {
            fn describe(key: &$key, (): &()) -> String {
                key.to_text()
            }
        }
    };
}

acl_schema! {
    /// Info hashes that are rejected.
    DeniedTorrents: ByteArray<20>, LayeredHashes, ChangeKind::Put
}
acl_schema! {
    /// Info hashes that are served in `allow` mode.
    AllowedTorrents: ByteArray<20>, LayeredHashes, ChangeKind::Delete
}
acl_schema! {
    /// Networks whose clients are rejected.
    BlockedNetworks: IpNet, NetworkIndex, ChangeKind::Put
}
acl_schema! {
    /// Peer ID prefixes and user agent prefixes that are rejected.
    BlockedClients: String, RowMap<String, ()>, ChangeKind::Put
}

/// Failure to read or change a list.
#[derive(Debug, thiserror::Error)]
pub enum AclError {
    #[error(transparent)]
    Entry(#[from] InvalidEntry),
    #[error("after is not an entry of the list")]
    After,
    #[error("replacement requires the action add or replace, and cannot be combined with dry_run")]
    Replacement,
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// The key of an ACL table.
trait Entry: Sized {
    type Grammar: Grammar;

    fn from_parsed(entry: <Self::Grammar as Grammar>::Entry) -> Self;

    /// The inverse of `to_text`. A list may hold entries that the grammar would write otherwise.
    fn from_text(text: &str) -> Option<Self>;

    fn to_text(&self) -> String;

    /// Whether a table may hold this value.
    fn is_canonical(&self) -> bool;
}

impl Entry for ByteArray<20> {
    type Grammar = TorrentGrammar;

    fn from_parsed(InfoHash(bytes): InfoHash) -> Self {
        Self::new(bytes)
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok().map(Self::from_parsed)
    }

    fn to_text(&self) -> String {
        InfoHash(**self).to_string()
    }

    fn is_canonical(&self) -> bool {
        true
    }
}

impl Entry for IpNet {
    type Grammar = NetworkGrammar;

    fn from_parsed(entry: Self) -> Self {
        entry
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok().or_else(|| text.parse::<std::net::IpAddr>().ok().map(Self::from))
    }

    fn to_text(&self) -> String {
        self.to_string()
    }

    fn is_canonical(&self) -> bool {
        *self == self.trunc()
    }
}

impl Entry for String {
    type Grammar = ClientGrammar;

    fn from_parsed(entry: Self) -> Self {
        entry
    }

    fn from_text(text: &str) -> Option<Self> {
        Some(text.to_owned()).filter(Self::is_canonical)
    }

    fn to_text(&self) -> String {
        self.clone()
    }

    fn is_canonical(&self) -> bool {
        is_client_prefix(self)
    }
}

/// An ACL table with its entries as text.
pub trait Acl: Send + Sync {
    fn summary(&self) -> AclSummary;

    /// Returns up to 100 changes, newest first.
    fn history(&self) -> Vec<AclChange>;

    /// Returns the first `limit` entries greater than `after`, and the recent history.
    ///
    /// # Errors
    /// If `after` is not a valid entry.
    fn page(&self, after: Option<&str>, limit: usize) -> Result<AclPage, AclError>;

    /// Applies or simulates a change. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the request is invalid, exceeds a limit, or cannot be stored.
    fn update(&self, request: AclRequest) -> Result<AclResponse, AclError>;
}

type Rows<S> = Vec<(<S as Schema>::Key, ())>;

struct AclTable<S: Schema> {
    name: AclName,
    table: Arc<Table<S>>,
}

impl<S: Schema<Key: Entry, Value = ()>> AclTable<S> {
    /// Returns the rows that the entries of a request stand for, and the first warning about them.
    fn parse(&self, entries: &[String], action: AclAction) -> Result<(Rows<S>, Option<String>), AclError> {
        let snapshot = self.table.snapshot();
        let mut parser = Parser::<<S::Key as Entry>::Grammar>::default();
        let mut parsed = Vec::new();
        let mut rows = Vec::with_capacity(entries.len());
        let mut warning = None;
        for text in entries {
            let stored = Some(text).filter(|_| action == AclAction::Remove).and_then(|text| S::Key::from_text(text));
            if let Some(key) = stored.filter(|key| snapshot.index().get(key).is_some()) {
                rows.push((key, ()));
                continue;
            }
            warning = warning.or(parser.parse_entry(text, &mut parsed)?.filter(|_| action != AclAction::Remove));
            rows.extend(parsed.drain(..).map(|entry| (S::Key::from_parsed(entry), ())));
            if rows.len() > MAX_CHANGE_ROWS {
                return Err(MetadataError::ChangeTooLarge.into());
            }
        }
        Ok((rows, warning))
    }
}

impl<S: Schema<Key: Entry, Value = ()>> Acl for AclTable<S> {
    fn summary(&self) -> AclSummary {
        let snapshot = self.table.snapshot();
        let removed = snapshot.tombstone_count();
        AclSummary { name: self.name, entries: snapshot.row_count(), removed, changes: snapshot.change_count() }
    }

    fn history(&self) -> Vec<AclChange> {
        self.table.snapshot().history().map(audit_record).collect()
    }

    fn page(&self, after: Option<&str>, limit: usize) -> Result<AclPage, AclError> {
        let snapshot = self.table.snapshot();
        let after = after.map(|text| S::Key::from_text(text).ok_or(AclError::After)).transpose()?;
        // One extra row shows whether another page follows.
        let rows = snapshot.index().page(after.as_ref(), limit + 1);
        Ok(AclPage {
            name: self.name,
            entries: rows.iter().take(limit).map(|(key, ())| key.to_text()).collect(),
            has_more: rows.len() > limit,
            history: snapshot.history().map(audit_record).collect(),
        })
    }

    fn update(&self, request: AclRequest) -> Result<AclResponse, AclError> {
        let AclRequest { action, entries, author, reason, dry_run, mut replacement } = request;
        if replacement.is_some() && (dry_run || action == AclAction::Remove) {
            return Err(AclError::Replacement);
        }
        let (rows, warning) = self.parse(&entries, action)?;
        let audit = Audit { author, reason };
        let summary = if let Some(token) = replacement {
            let token = (token != 0).then_some(token);
            let (summary, token) = self.table.replace_part(rows, token, action == AclAction::Replace, audit)?;
            replacement = Some(token);
            summary
        } else {
            let withdrawal = if S::WITHDRAWAL == Some(ChangeKind::Delete) { AclAction::Remove } else { AclAction::Add };
            let is_stored = action == withdrawal && (1..=MAX_REPEATED_ENTRIES).contains(&rows.len());
            let unchanged = if is_stored { Unchanged::Write } else { Unchanged::Skip };
            let mutation = match action {
                AclAction::Add => Mutation::Put(rows),
                AclAction::Remove => Mutation::Delete(rows.into_iter().map(|(key, ())| key).collect()),
                AclAction::Replace => Mutation::Replace(rows),
            };
            if dry_run { self.table.dry_run(mutation)? } else { self.table.write_with(mutation, unchanged, audit)? }
        };
        Ok(AclResponse {
            name: self.name,
            changed: summary.changed,
            entries: summary.rows,
            dry_run,
            warning,
            replacement,
        })
    }
}

/// The ACL tables.
pub struct Acls {
    denied: AclTable<DeniedTorrents>,
    allowed: AclTable<AllowedTorrents>,
    networks: AclTable<BlockedNetworks>,
    clients: AclTable<BlockedClients>,
}

impl Acls {
    pub(super) fn open(metadata: &mut Metadata, access: &Arc<Access>) -> Result<Self, MetadataError> {
        Ok(Self {
            denied: open(AclName::DeniedTorrents, metadata, access, |lists| &mut lists.denied)?,
            allowed: open(AclName::AllowedTorrents, metadata, access, |lists| &mut lists.allowed)?,
            networks: open(AclName::BlockedNetworks, metadata, access, |lists| &mut lists.blocked)?,
            clients: open(AclName::BlockedClients, metadata, access, |lists| &mut lists.clients)?,
        })
    }

    pub fn get(&self, name: AclName) -> &dyn Acl {
        match name {
            AclName::DeniedTorrents => &self.denied,
            AclName::AllowedTorrents => &self.allowed,
            AclName::BlockedNetworks => &self.networks,
            AclName::BlockedClients => &self.clients,
        }
    }

    /// Begins a comparison of each list with a backup that has been merged into it.
    pub fn removals(&self) -> Vec<Box<dyn Removals>> {
        let Self { denied, allowed, networks, clients } = self;
        vec![denied.table.removals(), allowed.table.removals(), networks.table.removals(), clients.table.removals()]
    }

    /// Returns the changes that have put `hashes` into `denied-torrents`. Blocks on disk I/O.
    ///
    /// # Errors
    /// If the list is unreadable.
    pub fn denials(&self, hashes: impl Iterator<Item = InfoHash>) -> Result<Origins, MetadataError> {
        self.denied.origins(hashes)
    }

    /// Like [`Self::denials`], for `allowed-torrents`.
    ///
    /// # Errors
    /// If the list is unreadable.
    pub fn listings(&self, hashes: impl Iterator<Item = InfoHash>) -> Result<Origins, MetadataError> {
        self.allowed.origins(hashes)
    }
}

/// The changes that have made some entries of a list of torrents.
#[derive(Default)]
pub struct Origins {
    /// Sorted.
    keys: Vec<ByteArray<20>>,
    changes: Vec<Option<Arc<ChangeHeader>>>,
}

impl Origins {
    pub fn get(&self, hash: InfoHash) -> Option<&Arc<ChangeHeader>> {
        self.changes[self.keys.binary_search(&ByteArray::new(hash.0)).ok()?].as_ref()
    }
}

impl<S: Schema<Key = ByteArray<20>>> AclTable<S> {
    fn origins(&self, hashes: impl Iterator<Item = InfoHash>) -> Result<Origins, MetadataError> {
        let snapshot = self.table.snapshot();
        let keys = hashes.map(|hash| ByteArray::new(hash.0));
        let mut keys: Vec<_> = keys.filter(|key| snapshot.index().get(key).is_some()).collect();
        keys.sort_unstable();
        keys.dedup();
        Ok(Origins { changes: self.table.origins(&keys)?, keys })
    }
}

/// Opens a table and mirrors its index into `field`, so that the announce path reads all lists with one atomic load.
fn open<S: Schema<Key: Entry, Value = ()>>(
    name: AclName,
    metadata: &mut Metadata,
    access: &Arc<Access>,
    field: fn(&mut ReplicatedLists) -> &mut S::Index,
) -> Result<AclTable<S>, MetadataError> {
    let access = access.clone();
    let table = metadata
        .open_table::<S>(move |snapshot| access.update_replicated(|lists| *field(lists) = snapshot.index().clone()))?;
    Ok(AclTable { name, table })
}

fn audit_record(header: &ChangeHeader) -> AclChange {
    let action = match header.kind {
        ChangeKind::Put => AclAction::Add,
        ChangeKind::Delete => AclAction::Remove,
        ChangeKind::Replace { .. } => AclAction::Replace,
    };
    let Audit { author, reason } = header.audit.clone();
    AclChange {
        time_unix_millis: header.wall_millis(),
        action,
        entries: header.rows,
        hashes: header.named.clone(),
        author,
        reason,
    }
}

fn log_change(list: AclName, header: &ChangeHeader) {
    let AclChange { action, entries, hashes, author, reason, .. } = audit_record(header);
    let hashes = Some(hashes.join(" ")).filter(|hashes| !hashes.is_empty());
    tracing::info!(event = "acl_changed", %list, ?action, entries, hashes, author, reason, "access list changed");
}
