//! `/api/v1/lists`: the access lists that all nodes share, and changes to them.

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::shared::{
    ChangeLog, ChangeRequest, Changed, Entries, ListAction, ListName, LogError, MAX_AUTHOR, MAX_REASON, NoSuchList,
    NotAnEntry,
};

use crate::frontend::http::{ShareError, TlsError};

/// The most entries of a page.
const MAX_PAGE: usize = 50_000;
/// The most changes shown of a list.
const HISTORY: usize = 100;

/// All lists.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ListsReport {
    /// The same on nodes whose lists are the same.
    pub digest: String,
    pub lists: Vec<ListSummary>,
}

/// A list without its entries.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ListSummary {
    pub name: ListName,
    /// How many entries it has.
    pub entries: usize,
    /// How many changes it is made up of.
    pub changes: usize,
}

/// A page of a list.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ListReport {
    pub name: ListName,
    /// At most 50,000, in order.
    pub entries: Vec<String>,
    /// Whether there are more: ask for those after the last one.
    pub more: bool,
    /// The last 100 changes, the newest first.
    pub history: Vec<ListChange>,
}

/// Who has changed a list, and why.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ListChange {
    /// In milliseconds since the Unix epoch.
    pub wall_millis: u64,
    pub action: ListAction,
    /// How many entries the change has.
    pub entries: usize,
    pub author: String,
    pub reason: String,
}

/// A change to be made.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRequest {
    pub action: ListAction,
    /// At most 32,768.
    pub entries: Vec<String>,
    /// Who makes the change: 1 to 64 characters, without line breaks.
    #[schema(min_length = 1, max_length = 64, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub author: String,
    /// Why: 1 to 256 characters, without line breaks.
    #[schema(min_length = 1, max_length = 256, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub reason: String,
    /// Only say what would change.
    #[serde(default)]
    pub dry_run: bool,
    /// To replace a list by one that is too long for a request: 0 in the first one, and what its answer has in the others.
    /// The last one has the action `replace`, all before it have `add`. Until then old entries stay in the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<u64>,
}

/// How a change is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    DryRun,
    Whole,
    /// See [`ChangeLog::replace_part`].
    Part(u64),
}

/// What has changed.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ListChanged {
    pub name: ListName,
    /// Entries that were added or removed: 0 if nothing had to change.
    pub changed: usize,
    /// Entries that the list has now.
    pub entries: usize,
    pub dry_run: bool,
    /// For the next request, if the list is replaced by several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<u64>,
}

/// Why a list cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum ListsError {
    #[error(transparent)]
    Name(#[from] NoSuchList),
    #[error(transparent)]
    Entry(#[from] NotAnEntry),
    #[error("the body is no change: {0}")]
    Body(#[from] serde_json::Error),
    #[error("author and reason are texts without line breaks, of 1 to {MAX_AUTHOR} and 1 to {MAX_REASON} characters")]
    Texts,
    #[error("replacement is for the actions add and replace, and not for dry runs")]
    Replacement,
    #[error("plays is a digest of 64 hexadecimal digits, or empty")]
    Digest,
    #[error("the query may have after=ENTRY and limit=N, from 1 to {MAX_PAGE}")]
    Query,
    #[error("emergency mode lasts at most a day: 86400 seconds")]
    Emergency,
    #[error(transparent)]
    Certificate(TlsError),
    #[error(transparent)]
    Log(#[from] LogError),
}

impl From<ShareError> for ListsError {
    fn from(error: ShareError) -> Self {
        match error {
            ShareError::Pair(error) => Self::Certificate(error),
            ShareError::Log(error) => Self::Log(error),
        }
    }
}

impl ListsError {
    pub(in crate::ops) fn status(&self) -> StatusCode {
        match self {
            Self::Name(_) => StatusCode::NOT_FOUND,
            Self::Log(LogError::Store(_) | LogError::Open { .. } | LogError::InUse { .. }) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::Log(
                LogError::TooManyChanges
                | LogError::TooManyEntries
                | LogError::TooManyToReplace
                | LogError::TooManyPlays
                | LogError::Replaced,
            ) => StatusCode::CONFLICT,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

/// Checks the author and the reason of a change, as nodes do.
///
/// # Errors
/// [`ListsError::Texts`].
pub fn check_note(author: &str, reason: &str) -> Result<(), ListsError> {
    let is_text =
        |text: &str, longest| (1..=longest).contains(&text.chars().count()) && !text.chars().any(char::is_control);
    if is_text(author, MAX_AUTHOR) && is_text(reason, MAX_REASON) { Ok(()) } else { Err(ListsError::Texts) }
}

/// The query of a page.
#[derive(Debug, Default, Deserialize)]
pub(in crate::ops) struct PageQuery {
    after: Option<String>,
    limit: Option<usize>,
}

impl ListsReport {
    pub(in crate::ops) fn new(log: &ChangeLog) -> Self {
        let held = log.lists();
        let summary = |name| ListSummary { name, entries: held.len(name), changes: log.changes(name) };
        Self { digest: format!("{:016x}", *log.digest().borrow()), lists: ListName::ALL.map(summary).into() }
    }
}

impl ListReport {
    pub(in crate::ops) fn new(log: &ChangeLog, name: &str, query: PageQuery) -> Result<Self, ListsError> {
        let name: ListName = name.parse()?;
        let limit = query.limit.unwrap_or(1000);
        if !(1..=MAX_PAGE).contains(&limit) {
            return Err(ListsError::Query);
        }
        let after = query.after.map(|after| Entries::parse(name, [&*after].into_iter())).transpose()?;
        // One extra entry shows whether there are more.
        let mut entries = log.lists().page(name, after, limit + 1).texts();
        let more = entries.len() > limit;
        entries.truncate(limit);
        let history = log.history(name, HISTORY).into_iter().map(|(id, header)| ListChange {
            wall_millis: id.millis(),
            action: header.action,
            entries: header.entries,
            author: header.author,
            reason: header.reason,
        });
        Ok(Self { name, entries, more, history: history.collect() })
    }
}

impl ListRequest {
    /// Reads the body of a request for a change to a list, and how to make it.
    ///
    /// # Errors
    /// See [`ListsError`].
    pub fn parse(list: ListName, body: &[u8]) -> Result<(ChangeRequest, Mode), ListsError> {
        let Self { action, entries, author, reason, dry_run, replacement } = serde_json::from_slice(body)?;
        check_note(&author, &reason)?;
        let mode = match replacement {
            None if dry_run => Mode::DryRun,
            None => Mode::Whole,
            Some(replacement) if !dry_run && action != ListAction::Remove => Mode::Part(replacement),
            Some(_) => return Err(ListsError::Replacement),
        };
        let entries = Entries::parse(list, entries.iter().map(String::as_str))?;
        Ok((ChangeRequest { list, action, entries, author, reason }, mode))
    }

    /// Makes the change. Blocks on the disk.
    pub(in crate::ops) fn make(
        log: &ChangeLog,
        name: &str,
        body: &[u8],
        random: u64,
    ) -> Result<ListChanged, ListsError> {
        let name = name.parse()?;
        let (request, mode) = Self::parse(name, body)?;
        let dry_run = mode == Mode::DryRun;
        let (Changed { changed, entries }, replacement) = match mode {
            Mode::Part(replacement) => {
                let (changed, replacement) = log.replace_part(request, replacement, random)?;
                (changed, Some(replacement))
            }
            Mode::DryRun | Mode::Whole => (log.change(request, random, dry_run)?, None),
        };
        Ok(ListChanged { name, changed, entries, dry_run, replacement })
    }
}
