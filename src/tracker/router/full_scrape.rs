//! Full scrapes: streams the counts of all swarms in the cluster, in batches.
//!
//! The reply must be sorted (BEP 3), so all info hashes are collected first, and their counts are fetched as the client
//! reads.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::try_join_all;
use tidings_cluster::link::{Class, Link};
use tidings_cluster::rpc::{ListCursor, TrackerReply, TrackerRequest};
use tidings_cluster::{NodeIndex, PartitionSet};
use tidings_protocol::{Counts, Family, InfoHash};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};

use super::{Route, Router, Unavailable};
use crate::access::Refusal;
use crate::partition::{OwnerIndex, query};
use crate::workers::run_blocking;

/// Swarms per batch; takes owners a few dozen microseconds.
const BATCH_SIZE: usize = 512;
/// Info hashes from which a page of a node's list is complete.
const PAGE_SIZE: usize = 16 * BATCH_SIZE;
/// Timeout for a page from another node, before the allowance for its link.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Batches requested at once, so that distant holders cost one round trip for all of them.
const CONCURRENT_BATCHES: usize = 16;
/// Maximum batches buffered for a slow reader.
const MAX_BUFFERED_BATCHES: usize = 2;
/// Maximum concurrent full scrapes per node.
pub const MAX_FULL_SCRAPES: usize = 16;
/// Time for which new full scrapes reuse an info hash list. Counts are never cached.
const LIST_TTL: Duration = Duration::from_secs(30);
/// Timeout for a whole full scrape, including time spent waiting for the client.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(600);

/// Swarms and their counts, or an error that ends the stream if an owner timed out.
pub type FullScrapeBatch = Result<Vec<(InfoHash, Counts)>, Unavailable>;

/// Runs full scrapes with bounded memory.
///
/// Each scrape iterates over a list of all info hashes (20 bytes per swarm). Scrapes that start within 30 seconds share
/// a list, and there are at most two lists.
pub struct FullScrapes {
    router: Router,
    readers: Arc<Semaphore>,
    /// Locked while a list is built, so that concurrent scrapes share the result.
    lists: Mutex<Lists>,
}

/// Weak references, so that a list is freed when its last scrape ends.
#[derive(Default)]
struct Lists {
    newest: Weak<List>,
    older: Weak<List>,
}

struct List {
    info_hashes: Vec<InfoHash>,
    created: Instant,
}

impl FullScrapes {
    pub fn new(router: Router) -> Self {
        Self { router, readers: Arc::new(Semaphore::new(MAX_FULL_SCRAPES)), lists: Default::default() }
    }

    /// Streams all torrents that have peers or downloads, sorted by info hash as bencoded dictionaries require (BEP 3).
    ///
    /// Stops when the receiver is dropped, or with an error after ten minutes.
    ///
    /// # Errors
    /// Fails if too many full scrapes are running or an owner or holder is unavailable.
    pub async fn start(&self) -> Result<mpsc::Receiver<FullScrapeBatch>, Refusal> {
        let permit = self.readers.clone().try_acquire_owned().map_err(|_| Refusal::FullScrapeBusy)?;
        let list = self.list().await?;
        let (batches, receiver) = mpsc::channel(MAX_BUFFERED_BATCHES);
        tokio::spawn(walk(self.router.clone(), list, permit, batches));
        Ok(receiver)
    }

    /// Returns the number of info hash lists in memory.
    #[cfg(any(test, feature = "test-util"))]
    pub async fn lists(&self) -> usize {
        let lists = self.lists.lock().await;
        [&lists.newest, &lists.older].iter().filter(|list| list.strong_count() > 0).count()
    }

    /// Returns the sorted info hashes, cached for up to [`LIST_TTL`].
    async fn list(&self) -> Result<Arc<List>, Refusal> {
        let mut lists = self.lists.lock().await;
        if let Some(newest) = lists.newest.upgrade() {
            if newest.created.elapsed() < LIST_TTL {
                return Ok(newest);
            }
            if lists.older.strong_count() > 0 {
                return Err(Refusal::FullScrapeBusy);
            }
        }
        let info_hashes = timeout(SCRAPE_TIMEOUT, self.router.info_hashes()).await.unwrap_or(Err(Unavailable))?;
        let list = Arc::new(List { info_hashes, created: Instant::now() });
        // Rotate only now, because building the list may fail.
        if lists.older.strong_count() == 0 {
            lists.older = std::mem::take(&mut lists.newest);
        }
        lists.newest = Arc::downgrade(&list);
        Ok(list)
    }
}

/// Sends the swarms of `list` as fast as they are read.
async fn walk(router: Router, list: Arc<List>, permit: OwnedSemaphorePermit, batches: mpsc::Sender<FullScrapeBatch>) {
    let walked = timeout(SCRAPE_TIMEOUT, router.walk(&list.info_hashes, &batches)).await.unwrap_or(Err(Unavailable));
    drop((list, permit));
    if let Err(unavailable) = walked {
        // The client may have disconnected.
        let _ = batches.send(Err(unavailable)).await;
    }
}

impl Router {
    /// Lists each partition at the node that would serve it.
    async fn info_hashes(&self) -> Result<Vec<InfoHash>, Unavailable> {
        self.require_holders()?;
        let mut info_hashes = Vec::new();
        let sources = self.list_sources();
        let lists = sources.iter().flat_map(|source| [(source, Family::V4), (source, Family::V6)]);
        for ((link, partitions), family) in lists {
            let mut next = Some(ListCursor::START);
            while let Some(cursor) = next {
                let page;
                (page, next) = match link {
                    Some(link) => remote_page(link, family, cursor).await?,
                    None => self.local_page(family, cursor).await?,
                };
                let is_wanted =
                    |info_hash: &InfoHash| partitions.contains(self.owners.partition(self.owners.hash(info_hash)));
                info_hashes.extend(page.into_iter().filter(is_wanted));
            }
        }
        // Sorting millions of hashes would stall the announces of this thread.
        let downloads = self.owners.downloads.get().cloned();
        let sorted = run_blocking(move || {
            info_hashes.extend(downloads.iter().flat_map(|downloads| downloads.torrents()));
            info_hashes.sort_unstable();
            // A torrent is seen in each family, and again if its swarm has moved during the walk.
            info_hashes.dedup();
            info_hashes.shrink_to_fit();
            info_hashes
        });
        Ok(sorted.await)
    }

    /// Groups the partitions by the link to their first reachable holder; `None` stands for this node.
    fn list_sources(&self) -> Vec<(Option<Arc<Link>>, PartitionSet)> {
        let routes = self.routes();
        let mut sources = BTreeMap::<Option<NodeIndex>, (_, PartitionSet)>::new();
        for partition in self.owners.partitions().iter() {
            let (node, link) = match routes.as_ref().map(|routes| routes.next(partition, &[])) {
                Some(Route::Node(node, link, _)) => (Some(node), Some(link.clone())),
                _ => (None, None),
            };
            sources.entry(node).or_insert((link, PartitionSet::default())).1.insert(partition);
        }
        sources.into_values().collect()
    }

    /// Returns a page of this node's swarms, and the cursor of the next one.
    pub(super) async fn local_page(&self, family: Family, mut cursor: ListCursor) -> Result<Page, Unavailable> {
        let mut page = Vec::new();
        while cursor.owner < self.owners.load().len() {
            if page.len() >= PAGE_SIZE {
                return Ok((page, Some(cursor)));
            }
            // Descending order, so that concurrent removals skip no swarm (`Store::list`).
            let list = query::list(family, cursor.end, BATCH_SIZE);
            let (found, end) = self.ask_owner(OwnerIndex(cursor.owner), list).await?;
            page.extend(found);
            cursor = match end {
                0 => ListCursor { owner: cursor.owner + 1, ..ListCursor::START },
                end => ListCursor { end, ..cursor },
            };
        }
        Ok((page, None))
    }

    async fn walk(&self, info_hashes: &[InfoHash], batches: &mpsc::Sender<FullScrapeBatch>) -> Result<(), Unavailable> {
        // Groups complete before anything is sent, because timeouts would expire while a slow client stalls the stream.
        for group in info_hashes.chunks(BATCH_SIZE * CONCURRENT_BATCHES) {
            let counts = try_join_all(group.chunks(BATCH_SIZE).map(|chunk| self.scrape(chunk))).await?;
            self.require_holders()?;
            for (info_hashes, counts) in group.chunks(BATCH_SIZE).zip(counts) {
                let swarms = info_hashes.iter().copied().zip(counts);
                // Hide swarms that have only tombstones to show.
                let live = swarms.filter(|(_, counts)| *counts != Counts::default());
                if batches.send(Ok(live.collect())).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Without a holder, the swarms of a partition would be missing from a result that looks complete.
    fn require_holders(&self) -> Result<(), Unavailable> {
        self.routes().is_none_or(|routes| routes.all_partitions_reachable()).then_some(()).ok_or(Unavailable)
    }
}

/// Info hashes, and the cursor at which more follow.
type Page = (Vec<InfoHash>, Option<ListCursor>);

async fn remote_page(link: &Link, family: Family, cursor: ListCursor) -> Result<Page, Unavailable> {
    let request = TrackerRequest::InfoHashes { v6: family == Family::V6, cursor };
    match link.call(Class::Bulk, &request, link.timeout(PAGE_TIMEOUT)).await {
        Ok(TrackerReply::InfoHashes { info_hashes, next }) => {
            Ok((info_hashes.as_chunks().0.iter().copied().map(InfoHash).collect(), next))
        }
        _ => Err(Unavailable),
    }
}

#[cfg(test)]
mod tests {
    use tidings_common::clock::SystemClock;
    use tidings_swarm::{KeyedHash, PartitionCount};

    use tidings_telemetry::trace::Traces;

    use super::*;
    use crate::outcomes::Outcomes;
    use crate::partition::Owners;
    use crate::router::tests::idle_owner;

    #[tokio::test(start_paused = true)]
    async fn failed_listing_occupies_no_slot() {
        let owners = Arc::new(Owners::new(KeyedHash::new(&[1; 16]), PartitionCount::new(4)));
        let clock = Arc::new(SystemClock::start());
        let outcomes = Outcomes::new(clock.clone(), Traces::off(), owners.hasher(), PartitionCount::new(4));
        let scrapes = FullScrapes::new(Router::new(
            owners.clone(),
            None,
            tidings_protocol::LocalNetworks::default(),
            clock,
            Arc::new(outcomes),
        ));
        let _in_use = scrapes.list().await.ok().unwrap();
        tokio::time::advance(LIST_TTL).await;
        owners.set(OwnerIndex(0), &idle_owner(0).await);
        for _ in 0..2 {
            assert_eq!(scrapes.list().await.err(), Some(Refusal::Unavailable));
        }
    }
}
