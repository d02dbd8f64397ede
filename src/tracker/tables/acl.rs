//! The four access control list tables, and the text form of their entries.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use serde_bytes::ByteArray;
use tidings_api::{AclAction, AclChange, AclName, AclPage, AclRequest, AclResponse, AclSummary};
use tidings_protocol::InfoHash;

use crate::access::{AGENT_PREFIX, Access, LayeredHashes, NetworkIndex, ReplicatedLists};
use crate::metadata::{
    Audit, ChangeHeader, ChangeKind, Index, Metadata, MetadataError, Mutation, RowMap, Schema, Table, Unchanged,
};

const MAX_TORRENTS: usize = 20_000_000;
const MAX_NETWORKS: usize = 2_000_000;
const MAX_CLIENTS: usize = 65_536;
const MAX_AGENT_BYTES: usize = 64;
/// A withdrawal of up to this many entries is always stored. A larger one is an import, which must be cheap to repeat.
const MAX_REPEATED_ENTRIES: usize = 1024;

macro_rules! acl_schema {
    ($(#[$doc:meta])* $name:ident: $key:ty, $index:ty, $max_rows:expr, $withdrawal:expr) => {
        $(#[$doc])*
        pub struct $name;

        impl Schema for $name {
            const NAME: &'static str = AclName::$name.as_str();
            const MAX_ROWS: usize = $max_rows;
            const WITHDRAWAL: Option<ChangeKind> = Some($withdrawal);

            type Key = $key;
            type Value = ();
            type Index = $index;

            fn is_valid(key: &$key, (): &()) -> bool {
                key.is_canonical()
            }

            fn log_change(header: &ChangeHeader) {
                log_change(AclName::$name, header);
            }
        }
    };
}

acl_schema! {
    /// Info hashes that are rejected.
    DeniedTorrents: ByteArray<20>, LayeredHashes, MAX_TORRENTS, ChangeKind::Put
}
acl_schema! {
    /// Info hashes that are served in `allow` mode.
    AllowedTorrents: ByteArray<20>, LayeredHashes, MAX_TORRENTS, ChangeKind::Delete
}
acl_schema! {
    /// Networks whose clients are rejected.
    BlockedNetworks: IpNet, NetworkIndex, MAX_NETWORKS, ChangeKind::Put
}
acl_schema! {
    /// Peer ID prefixes and user agent prefixes that are rejected.
    BlockedClients: String, RowMap<String, ()>, MAX_CLIENTS, ChangeKind::Put
}

/// A string that is not a valid entry of its list.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{entry:?} is not {expected}")]
pub struct InvalidEntry {
    entry: String,
    expected: &'static str,
}

/// Failure to read or change a list.
#[derive(Debug, thiserror::Error)]
pub enum AclError {
    #[error(transparent)]
    Entry(#[from] InvalidEntry),
    #[error("replacement requires the action add or replace, and cannot be combined with dry_run")]
    Replacement,
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// The key of an ACL table.
trait Entry: Sized {
    /// Describes the syntax in error messages.
    const EXPECTED: &'static str;

    fn from_text(text: &str) -> Option<Self>;

    fn to_text(&self) -> String;

    /// Whether `from_text` can produce this value.
    fn is_canonical(&self) -> bool;
}

impl Entry for ByteArray<20> {
    const EXPECTED: &'static str = "an info hash of 40 hexadecimal digits";

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok().map(|InfoHash(bytes)| Self::new(bytes))
    }

    fn to_text(&self) -> String {
        InfoHash(**self).to_string()
    }

    fn is_canonical(&self) -> bool {
        true
    }
}

impl Entry for IpNet {
    const EXPECTED: &'static str = "a network or an address";

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(Self::from)).map(|net| net.trunc())
    }

    fn to_text(&self) -> String {
        self.to_string()
    }

    fn is_canonical(&self) -> bool {
        *self == self.trunc()
    }
}

impl Entry for String {
    const EXPECTED: &'static str =
        "a peer ID prefix of 1 to 20 printable characters (-XX0012-) or a user agent prefix (agent:Bad/1)";

    fn from_text(text: &str) -> Option<Self> {
        Some(text.to_owned()).filter(Self::is_canonical)
    }

    fn to_text(&self) -> String {
        self.clone()
    }

    fn is_canonical(&self) -> bool {
        let (prefix, max_len, first_allowed) =
            self.strip_prefix(AGENT_PREFIX).map_or((&self[..], 20, b'!'), |agent| (agent, MAX_AGENT_BYTES, b' '));
        (1..=max_len).contains(&prefix.len())
            && prefix.bytes().all(|byte| (first_allowed..=b'~').contains(&byte))
            && !prefix.ends_with(' ')
    }
}

fn parse<E: Entry>(text: &str) -> Result<E, InvalidEntry> {
    E::from_text(text.trim()).ok_or_else(|| InvalidEntry { entry: text.into(), expected: E::EXPECTED })
}

/// Returns an entry in the form in which a node stores and lists it.
///
/// # Errors
/// If `text` is not a valid entry of the list.
pub fn normalize_entry(list: AclName, text: &str) -> Result<String, InvalidEntry> {
    match list {
        AclName::DeniedTorrents | AclName::AllowedTorrents => parse::<ByteArray<20>>(text).map(|key| key.to_text()),
        AclName::BlockedNetworks => parse::<IpNet>(text).map(|key| key.to_text()),
        AclName::BlockedClients => parse(text),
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

struct AclTable<S: Schema> {
    name: AclName,
    table: Arc<Table<S>>,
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
        let after = after.map(parse::<S::Key>).transpose()?;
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
        let rows = entries.iter().map(|text| parse(text).map(|key| (key, ()))).collect::<Result<Vec<_>, _>>()?;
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
            warning: None,
            replacement,
        })
    }
}

/// The ACL tables, in the order of [`AclName::ALL`].
pub struct Acls([Box<dyn Acl>; 4]);

impl Acls {
    pub(super) fn open(metadata: &mut Metadata, access: &Arc<Access>) -> Result<Self, MetadataError> {
        Ok(Self([
            open::<DeniedTorrents>(AclName::DeniedTorrents, metadata, access, |lists| &mut lists.denied)?,
            open::<AllowedTorrents>(AclName::AllowedTorrents, metadata, access, |lists| &mut lists.allowed)?,
            open::<BlockedNetworks>(AclName::BlockedNetworks, metadata, access, |lists| &mut lists.blocked)?,
            open::<BlockedClients>(AclName::BlockedClients, metadata, access, |lists| &mut lists.clients)?,
        ]))
    }

    pub fn get(&self, name: AclName) -> &dyn Acl {
        &*self.0[name as usize]
    }
}

/// Opens a table and mirrors its index into `field`, so that the announce path reads all lists with one atomic load.
fn open<S: Schema<Key: Entry, Value = ()>>(
    name: AclName,
    metadata: &mut Metadata,
    access: &Arc<Access>,
    field: fn(&mut ReplicatedLists) -> &mut S::Index,
) -> Result<Box<dyn Acl>, MetadataError> {
    let access = access.clone();
    let table = metadata
        .open_table::<S>(move |snapshot| access.update_replicated(|lists| *field(lists) = snapshot.index().clone()))?;
    Ok(Box::new(AclTable { name, table }))
}

fn audit_record(header: &ChangeHeader) -> AclChange {
    let action = match header.kind {
        ChangeKind::Put => AclAction::Add,
        ChangeKind::Delete => AclAction::Remove,
        ChangeKind::Replace { .. } => AclAction::Replace,
    };
    let Audit { author, reason } = header.audit.clone();
    AclChange { time_unix_millis: header.wall_millis(), action, entries: header.rows, author, reason }
}

fn log_change(list: AclName, header: &ChangeHeader) {
    let AclChange { action, entries, author, reason, .. } = audit_record(header);
    tracing::info!(event = "acl_changed", %list, ?action, entries, author, reason, "access list changed");
}
