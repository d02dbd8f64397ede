//! Lists the torrents that the operator has listed or denied, with their details and counts.

mod pages;
mod seeders;

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::try_join_all;
use itertools::{Either, Itertools};
use tidings_api::{
    DailyDownloads, EntryChange, KEPT_DAYS, MAX_PAGE_DAYS, MAX_PAGE_TORRENTS, MAX_TORRENTS_LIMIT, NO_REASON,
    TorrentOrder, TorrentReport, TorrentState, TorrentsPage, TorrentsQuery, is_hash_prefix,
};
use tidings_protocol::{Counts, InfoHash, Torrent};
use tidings_tracker::access::{AccessLists, Hybrids};
use tidings_tracker::member::LocalMember;
use tidings_tracker::metadata::{ChangeHeader, MetadataError};
use tidings_tracker::tables::downloads::{Day, day_of};
use tidings_tracker::tables::torrents::Details;
use tidings_tracker::workers::Workers;
use tokio::sync::OwnedMutexGuard;
use tokio::task::spawn_blocking;
use unicode_normalization::UnicodeNormalization;

use self::pages::{Pages, Selection, may_be_cut};
use super::error::{ReportError, require_counts};
use crate::fanout::Viewer;
use crate::features::Extensions;

const DEFAULT_LIMIT: usize = 1000;
/// Digits of a hash that a search needs.
const MIN_HASH_PREFIX: usize = 4;
/// The torrents that the message about an ambiguous name lists.
pub(super) const MAX_CANDIDATES: usize = 10;
/// The API declares the offset as a signed 32-bit integer.
const MAX_OFFSET: usize = i32::MAX as usize;
/// Bytes of each name that a sort copies.
const NAME_START_BYTES: usize = 47;
const DAY_SECONDS: u64 = 86_400;
/// Hashes in one scrape, which takes an owner a few dozen microseconds.
const SCRAPE_SIZE: usize = 256;
/// Scrapes at once, so that distant holders cost one round trip for all of them.
const CONCURRENT_SCRAPES: usize = 16;

/// The listings of a node, and its watch over the seeders of the listed torrents.
pub struct Torrents {
    local: Arc<LocalMember>,
    extensions: Extensions,
    pages: Arc<Pages>,
    /// The listed torrents that this node owns, and that have lost their last seeder.
    pub(crate) lost_seeders: AtomicU64,
}

/// The daily counts that a query with `daily` gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Days {
    OfPeriod,
    /// The console's charts do not depend on the period.
    All,
}

/// A torrent on its way into a page. It is small, because a list can have millions.
struct Entry {
    /// The v1 hash of a hybrid torrent.
    hash: InfoHash,
    state: TorrentState,
    details: Option<Arc<Details>>,
    change: Option<Arc<ChangeHeader>>,
    seeders: u32,
    leechers: u32,
    /// Its number in the column by which the listing is sorted. Greater ones come first.
    rank: u64,
}

/// A query, and what its answer is read from.
struct Listing {
    local: Arc<LocalMember>,
    extensions: Extensions,
    lists: Arc<AccessLists>,
    query: TorrentsQuery,
    viewer: Viewer,
    since: Option<Day>,
    days: Days,
    /// Held until the last step has ended, even if the request is gone by then.
    _turn: OwnedMutexGuard<()>,
}

/// Whether a viewer may ask this. Only an admin may ask for the denied torrents.
pub fn may_see(viewer: Viewer, query: &TorrentsQuery) -> bool {
    viewer == Viewer::Admin || query.state != Some(TorrentState::Denied)
}

impl Torrents {
    /// Also starts the worker that watches the seeders.
    pub(crate) fn start(local: &Arc<LocalMember>, extensions: &Extensions, workers: &Workers) -> Arc<Self> {
        let torrents = Arc::new(Self {
            local: local.clone(),
            extensions: extensions.clone(),
            pages: Arc::default(),
            lost_seeders: AtomicU64::new(0),
        });
        workers.spawn("seeders", torrents.clone(), seeders::watch);
        torrents
    }

    /// Returns the name of a torrent, if it is known. The caller must withhold that of a denied one from readers.
    pub fn name(&self, info_hash: InfoHash) -> Option<String> {
        Some(self.local.tables.torrents.details(info_hash)?.name.as_deref()?.to_owned())
    }

    /// Returns the torrents of a listing whose name is `text` or whose hash begins with it, or else those whose names
    /// have all its words. It stops collecting them after more than [`MAX_CANDIDATES`].
    pub(super) async fn candidates(self: &Arc<Self>, text: &str, viewer: Viewer) -> BTreeSet<InfoHash> {
        if text.is_empty() {
            return BTreeSet::new();
        }
        let torrents = self.clone();
        let text = fold(text);
        let turn = self.pages.take_turn().await;
        let search = spawn_blocking(move || {
            let _turn = turn;
            torrents.find_candidates(&text, viewer)
        });
        search.await.unwrap_or_default()
    }

    /// `text` must be [folded](fold).
    fn find_candidates(&self, text: &str, viewer: Viewer) -> BTreeSet<InfoHash> {
        let lists = self.local.access.all_lists();
        let is_visible = |hash: &InfoHash| match state(&self.local, &self.extensions, &lists, *hash) {
            Some(TorrentState::Denied) => viewer == Viewer::Admin,
            state => state.is_some(),
        };
        let mut exact = BTreeSet::new();
        if is_hash_prefix(text) {
            let counted = self.local.tables.downloads.counter.torrents();
            let all = lists.allowed().chain(registered(&self.extensions)).chain(lists.denied()).chain(counted);
            let found = all.flat_map(|hash| lists.hybrids().both(hash)).filter(|hash| has_prefix(hash, text));
            exact.extend(found.filter(is_visible).unique().take(MAX_CANDIDATES + 1));
        }
        let mut similar = BTreeSet::new();
        // Reading the names in their order is far faster than looking up that of each listed torrent.
        for (hash, details) in self.local.tables.torrents.all_details().iter() {
            let name = fold(details.name.as_deref().unwrap_or_default());
            let found = if name == text { &mut exact } else { &mut similar };
            let hash = InfoHash(**hash);
            // A link with only the second hash of a hybrid torrent may have left a row of its own.
            let is_current = || lists.hybrids().main(hash) == hash && is_visible(&hash);
            if found.len() <= MAX_CANDIDATES && has_all_words(&name, text) && is_current() {
                found.insert(hash);
            }
        }
        if exact.is_empty() { similar } else { exact }
    }

    /// Returns a page of the torrents that match a query.
    pub async fn page(&self, query: TorrentsQuery, viewer: Viewer, days: Days) -> Result<TorrentsPage, ReportError> {
        let pages = &self.pages;
        let local = self.local.clone();
        let extensions = self.extensions.clone();
        let limit = query.limit.unwrap_or(DEFAULT_LIMIT);
        if !(1..=MAX_TORRENTS_LIMIT).contains(&limit) {
            return Err(ReportError::TorrentsQuery(format!("limit must be 1 to {MAX_TORRENTS_LIMIT}")));
        }
        if query.offset > MAX_OFFSET {
            return Err(ReportError::TorrentsQuery(format!("offset must be at most {MAX_OFFSET}")));
        }
        let since = first_day(&query.since, today(&local))?;
        require_counts(&local)?;
        let _turn = pages.take_turn().await;
        let lists = local.access.all_lists();
        let listing = Arc::new(Listing { local, extensions, lists, query, viewer, since, days, _turn });
        let Listing { local, query, .. } = &*listing;
        let mut selection = match pages.resume(query, viewer) {
            Some(rest) => rest,
            None => listing.select(limit).await?,
        };
        let report = move |listing: &Listing| (listing.report_page(&mut selection, limit), selection);
        let ((mut torrents, hashes), rest) = listing.run(report).await?;
        if !listing.needs_all_peers() {
            for (torrent, counts) in torrents.iter_mut().zip(scrape(local, listing.lists.hybrids(), &hashes).await?) {
                torrent.seeders = counts.seeders;
                torrent.leechers = counts.leechers;
            }
        }
        let matches = rest.matches;
        let next = Some(query.offset.saturating_add(torrents.len())).filter(|next| *next < matches);
        if let Some(next) = next
            && torrents.len() < limit
        {
            pages.keep(query, viewer, next, rest);
        }
        Ok(TorrentsPage { torrents, matches, next, since: since.map(date) })
    }
}

impl Listing {
    /// Runs a step whose cost grows with the lists.
    ///
    /// glibc gives each thread an arena that keeps freed memory, so every thread of the blocking pool would end up with
    /// that of a whole listing. The step gets a new thread instead, which inherits the arena of the one before.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        step: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, ReportError> {
        let listing = self.clone();
        let ended = spawn_blocking(move || thread::spawn(move || step(&listing)).join()).await;
        ended.ok().and_then(Result::ok).ok_or(ReportError::Stopping)
    }

    /// Whether the peers of all matches decide which of them are on a page.
    const fn needs_all_peers(&self) -> bool {
        self.query.unseeded || matches!(self.query.sort, TorrentOrder::Seeders | TorrentOrder::Leechers)
    }

    async fn select(self: &Arc<Self>, limit: usize) -> Result<Selection, ReportError> {
        let mut entries = self.run(Self::matches).await??;
        if self.needs_all_peers() {
            self.count_peers(&mut entries).await?;
        }
        Ok(self.run(move |listing| listing.sort(entries, limit)).await??)
    }

    /// Returns the torrents that the viewer may see and that match the search, in the order of their hashes.
    fn matches(&self) -> Result<Vec<Entry>, MetadataError> {
        let Self { local, extensions, lists, query, viewer, .. } = self;
        let hybrids = lists.hybrids();
        let search = query.search.trim();
        let only = Torrent::parse(search).map(|torrent| hybrids.main(torrent.info_hash));
        let candidates = match only {
            Some(hash) => Either::Left(state(local, extensions, lists, hash).map(|state| (hash, state)).into_iter()),
            None => Either::Right(self.all_torrents()),
        };
        let mut entries = Vec::new();
        for (hash, state) in candidates {
            let is_visible = state != TorrentState::Denied || *viewer == Viewer::Admin;
            let is_wanted =
                query.state.is_none_or(|it| it == state) && (!query.unseeded || state == TorrentState::Listed);
            if is_visible && is_wanted {
                let details = local.tables.torrents.details(hash);
                entries.push(Entry { hash, state, details, change: None, seeders: 0, leechers: 0, rank: 0 });
            }
        }
        if !search.is_empty() {
            self.add_changes(&mut entries)?;
        }
        if !search.is_empty() && only.is_none() {
            let text = fold(search);
            entries.retain(|entry| entry.mentions(&text, hybrids));
        }
        Ok(entries)
    }

    /// Returns each torrent that has a [`state`], in the order of their hashes.
    fn all_torrents(&self) -> impl Iterator<Item = (InfoHash, TorrentState)> {
        let Self { local, extensions, lists, .. } = self;
        let listed = listed(extensions, lists).into_iter().map(|hash| (hash, TorrentState::Listed));
        let others = local.tables.downloads.counter.torrents().into_iter().chain(lists.denied());
        let others = others.map(|hash| (lists.hybrids().main(hash), TorrentState::Removed)).sorted_unstable();
        let all = listed.merge(others).dedup_by(|a, b| a.0 == b.0);
        all.map(|(hash, state)| (hash, if lists.denies(&hash) { TorrentState::Denied } else { state }))
    }

    fn add_changes(&self, entries: &mut [Entry]) -> Result<(), MetadataError> {
        if self.viewer == Viewer::Reader {
            return Ok(());
        }
        let hybrids = self.lists.hybrids();
        let hashes = |state| entries.iter().filter(move |it| it.state == state).flat_map(|it| hybrids.both(it.hash));
        let denials = self.local.tables.acls.denials(hashes(TorrentState::Denied))?;
        let listings = self.local.tables.acls.listings(hashes(TorrentState::Listed))?;
        for entry in entries {
            let origins = if entry.state == TorrentState::Denied { &denials } else { &listings };
            entry.change = hybrids.both(entry.hash).find_map(|hash| origins.get(hash)).cloned();
        }
        Ok(())
    }

    async fn count_peers(&self, entries: &mut [Entry]) -> Result<(), ReportError> {
        for entries in entries.chunks_mut(SCRAPE_SIZE * CONCURRENT_SCRAPES) {
            let hashes: Vec<_> = entries.iter().map(|entry| entry.hash).collect();
            for (entry, counts) in entries.iter_mut().zip(scrape(&self.local, self.lists.hybrids(), &hashes).await?) {
                entry.seeders = counts.seeders;
                entry.leechers = counts.leechers;
            }
        }
        Ok(())
    }

    /// Sorts the matches that this request, or one that continues it, can ask for.
    fn sort(&self, mut entries: Vec<Entry>, limit: usize) -> Result<Selection, MetadataError> {
        let query = &self.query;
        if query.unseeded {
            entries.retain(|entry| entry.seeders == 0 && !self.local.tables.torrents.has_web_seed(entry.hash));
        }
        for entry in &mut entries {
            entry.rank = self.rank(entry);
        }
        let matches = entries.len();
        let end = query.offset.saturating_add(limit);
        if end < matches && !may_be_cut(query, limit) {
            entries.select_nth_unstable_by(end, |a, b| if query.reverse { b.compare(a) } else { a.compare(b) });
            entries.truncate(end);
        }
        // Comparing whole names is slow, and copies of them take much memory. Once the starts of the names are in order,
        // the exact sort needs only about one comparison for each torrent.
        entries.sort_by_cached_key(|entry| (Reverse(entry.rank), entry.name().is_none(), entry.name_start()));
        entries.sort_by(Entry::compare);
        if query.reverse {
            entries.reverse();
        }
        entries.drain(..query.offset.min(matches));
        entries.shrink_to_fit();
        // A search has needed them already.
        if query.search.trim().is_empty() {
            self.add_changes(&mut entries)?;
        }
        Ok(Selection { entries: entries.into(), matches })
    }

    fn rank(&self, entry: &Entry) -> u64 {
        match self.query.sort {
            TorrentOrder::Name => 0,
            TorrentOrder::Size => entry.size().map_or(0, |size| size.saturating_add(1)),
            TorrentOrder::Seeders => entry.seeders.into(),
            TorrentOrder::Leechers => entry.leechers.into(),
            TorrentOrder::Downloads => self.downloads(entry.hash).into(),
            TorrentOrder::State => u64::MAX - entry.state as u64,
        }
    }

    fn downloads(&self, hash: InfoHash) -> u32 {
        let downloads = &self.local.tables.downloads;
        let Some(total) = downloads.counter.get(&hash) else { return 0 };
        let Some(since) = self.since else { return total };
        downloads.days_since(hash, since).iter().fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }

    /// Takes the torrents of one page from the front of `selection`, and returns their reports and their hashes.
    fn report_page(&self, selection: &mut Selection, limit: usize) -> (Vec<TorrentReport>, Vec<InfoHash>) {
        let mut torrents = Vec::new();
        let mut hashes = Vec::new();
        let mut days = 0;
        while torrents.len() < limit.min(MAX_PAGE_TORRENTS)
            && days < MAX_PAGE_DAYS
            && let Some(entry) = selection.entries.pop_front()
        {
            let torrent = self.report(&entry);
            days += torrent.days.as_ref().map_or(0, Vec::len);
            torrents.push(torrent);
            hashes.push(entry.hash);
        }
        (torrents, hashes)
    }

    fn report(&self, entry: &Entry) -> TorrentReport {
        let daily = |(day, downloads)| DailyDownloads { date: date(day), downloads };
        let first = self.since.filter(|_| self.days == Days::OfPeriod).unwrap_or(0);
        let days = || self.local.tables.downloads.days_since(entry.hash, first).into_iter().map(daily).collect();
        TorrentReport {
            name: entry.name().map(str::to_owned),
            info_hash: entry.hash.to_string(),
            hybrid_info_hash: self.lists.hybrids().v2_of(&entry.hash).map(|hash| hash.to_string()),
            size: entry.size(),
            seeders: entry.seeders,
            leechers: entry.leechers,
            has_web_seed: self.local.tables.torrents.has_web_seed(entry.hash),
            downloads: self.downloads(entry.hash),
            total_downloads: self.local.tables.downloads.counter.get(&entry.hash).unwrap_or(0),
            state: entry.state,
            change: entry.change.as_deref().map(entry_change),
            days: self.query.daily.then(days),
        }
    }
}

impl Entry {
    fn name(&self) -> Option<&str> {
        self.details.as_ref()?.name.as_deref()
    }

    /// Returns the first bytes of the name in lower case, padded with zeros.
    fn name_start(&self) -> [u8; NAME_START_BYTES] {
        let name = self.name().unwrap_or_default().to_lowercase();
        let length = name.len().min(NAME_START_BYTES);
        let mut start = [0; NAME_START_BYTES];
        start[..length].copy_from_slice(&name.as_bytes()[..length]);
        start
    }

    /// Compares by the rank, then by the name in any case, and then by the hash. Torrents without a name come last.
    fn compare(&self, other: &Self) -> Ordering {
        let by_name = || match (self.name(), other.name()) {
            (Some(own), Some(other)) => compare_ignoring_case(own, other),
            (own, other) => own.is_none().cmp(&other.is_none()),
        };
        other.rank.cmp(&self.rank).then_with(by_name).then_with(|| self.hash.cmp(&other.hash))
    }

    fn size(&self) -> Option<u64> {
        self.details.as_ref()?.size
    }

    /// `text` must be [folded](fold). A hash has to begin with it, or else any short number would match many.
    fn mentions(&self, text: &str, hybrids: &Hybrids) -> bool {
        let reason = self.change.as_ref().map(|change| change.audit.reason.as_str()).filter(|it| *it != NO_REASON);
        self.name().into_iter().chain(reason).any(|field| has_all_words(&fold(field), text))
            || (text.len() >= MIN_HASH_PREFIX && hybrids.both(self.hash).any(|hash| has_prefix(&hash, text)))
    }
}

fn has_all_words(field: &str, text: &str) -> bool {
    text.split_whitespace().all(|word| field.contains(word))
}

/// Whether a hash begins with these hex digits, in any case.
pub(super) fn has_prefix(hash: &InfoHash, prefix: &str) -> bool {
    let mut digits = hash.0.iter().flat_map(|byte| [byte >> 4, byte & 0xf]).map(u32::from);
    prefix.chars().all(|wanted| digits.next().is_some_and(|digit| wanted.to_digit(16) == Some(digit)))
}

/// Compares two texts as if they were in lower case, without copying them.
fn compare_ignoring_case(a: &str, b: &str) -> Ordering {
    let shared = a.floor_char_boundary(a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count());
    a[shared..].chars().flat_map(char::to_lowercase).cmp(b[shared..].chars().flat_map(char::to_lowercase))
}

/// Returns the form in which texts are searched. A keyboard types "é" as one character, whereas macOS stores two in a name.
fn fold(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { text.to_lowercase().nfd().collect() }
}

/// Returns `None` for a torrent that is on no list, is not registered, and has no count.
fn state(local: &LocalMember, extensions: &Extensions, lists: &AccessLists, hash: InfoHash) -> Option<TorrentState> {
    if lists.denies(&hash) {
        Some(TorrentState::Denied)
    } else if lists.hybrids().both(hash).any(|hash| lists.allows(&hash) || extensions.is_registered(&hash)) {
        Some(TorrentState::Listed)
    } else {
        local.tables.downloads.counter.get(&hash).map(|_| TorrentState::Removed)
    }
}

/// Returns the torrents that are on an allow list or registered, sorted. A hybrid torrent has its v1 hash.
fn listed(extensions: &Extensions, lists: &AccessLists) -> Vec<InfoHash> {
    let hashes = lists.allowed().chain(registered(extensions));
    hashes.map(|hash| lists.hybrids().main(hash)).sorted_unstable().dedup().collect()
}

/// Returns the torrents of a private tracker.
fn registered(extensions: &Extensions) -> Vec<InfoHash> {
    extensions.users.as_ref().map(|users| users.torrents()).unwrap_or_default()
}

/// Returns the counts of torrents. A hybrid torrent gets the greater of each, because many clients join both swarms.
async fn scrape(local: &LocalMember, hybrids: &Hybrids, torrents: &[InfoHash]) -> Result<Vec<Counts>, ReportError> {
    let hashes = torrents.iter().enumerate().flat_map(|(at, hash)| hybrids.both(*hash).map(move |hash| (at, hash)));
    let (positions, hashes): (Vec<usize>, Vec<InfoHash>) = hashes.unzip();
    let scraped = try_join_all(hashes.chunks(SCRAPE_SIZE).map(|hashes| local.router.scrape(hashes))).await?;
    let mut counts = vec![Counts::default(); torrents.len()];
    for (at, swarm) in positions.into_iter().zip(scraped.into_iter().flatten()) {
        counts[at] = counts[at].max_each(&swarm);
    }
    Ok(counts)
}

pub(crate) fn entry_change(header: &ChangeHeader) -> EntryChange {
    let audit = header.audit.clone();
    EntryChange { time_unix_millis: header.wall_millis(), author: audit.author, reason: audit.reason }
}

pub fn today(local: &LocalMember) -> Day {
    day_of(local.clock.now().wall_millis)
}

/// Formats a day as `2027-01-31`.
pub fn date(day: Day) -> String {
    let midnight = UNIX_EPOCH + Duration::from_secs(u64::from(day) * DAY_SECONDS);
    let mut text = humantime::format_rfc3339_seconds(midnight).to_string();
    text.truncate("YYYY-MM-DD".len());
    text
}

/// Returns the first day of a period that is given by a date or by its length. `7d` is today and the six days before.
fn first_day(since: &str, today: Day) -> Result<Option<Day>, ReportError> {
    let invalid = |cause: &str| ReportError::TorrentsQuery(format!("since {cause}"));
    let day = match (humantime::parse_rfc3339(&format!("{since}T00:00:00Z")), humantime::parse_duration(since)) {
        _ if since.is_empty() => return Ok(None),
        (Ok(time), _) => time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / DAY_SECONDS,
        (_, Ok(length)) => (u64::from(today) + 1).saturating_sub(length.as_secs().div_ceil(DAY_SECONDS).max(1)),
        _ => return Err(invalid("must be a time such as 7d, or a date such as 2027-01-31")),
    };
    let day = Day::try_from(day).ok().filter(|day| *day <= today && today - *day < KEPT_DAYS);
    day.map(Some)
        .ok_or_else(|| invalid(&format!("must be today or one of the days before, of which {KEPT_DAYS} are kept")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sorted_in_any_case() {
        let names = ["", "a", "AB", "ac", "aÄ", "aäb", "aÖ", "b"];
        for (a, b) in (0..names.len()).cartesian_product(0..names.len()) {
            assert_eq!(compare_ignoring_case(names[a], names[b]), a.cmp(&b), "{a}, {b}");
        }
    }

    #[test]
    fn period_is_a_length_or_a_date() {
        let today = day_of(1_799_000_000_000);
        let first = |since| first_day(since, today).map(|day| day.map(date)).ok();
        assert_eq!(date(today), "2027-01-03");
        assert_eq!(first(""), Some(None));
        for (since, expected) in [("1h", "2027-01-03"), ("7d", "2026-12-28"), ("2026-06-01", "2026-06-01")] {
            assert_eq!(first(since), Some(Some(expected.into())));
        }
        assert_eq!(["7", "401d", "2027-01-04", "2027-02-30", "9999-01-01"].map(first), [const { None }; 5]);
    }
}
