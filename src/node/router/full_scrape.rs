//! The counts of every swarm, a batch at a time.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};

use super::{Router, Unavailable};
use crate::partition::{OwnerIndex, Partitions};
use tidings_protocol::{Counts, Family, InfoHash};
use tidings_swarm::{AddressFamily, Store};

/// Swarms of a batch: owners look them up in a few dozen microseconds.
const BATCH: usize = 512;
/// Batches that wait for a slow reader.
const WAITING: usize = 2;
/// Full scrapes of a node that run at a time.
const READERS: usize = 16;
/// How long a list of info hashes is used for new full scrapes. The counts are always fresh.
const FRESH: Duration = Duration::from_secs(30);
/// How long a full scrape may take, however slowly its client reads.
const LONGEST: Duration = Duration::from_secs(600);

/// Swarms and their counts; an error, after which nothing comes, when an owner did not answer in time.
pub type Batch = Result<Vec<(InfoHash, Counts)>, Unavailable>;

/// Why a full scrape does not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FullScrapeError {
    /// As many as are allowed are running, or older ones still use both lists of the family.
    #[error("too many clients list all torrents of this tracker, try again later")]
    Busy,
    /// An owner did not answer in time.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// The full scrapes of a node. Each walks a list of all info hashes, 20 bytes each; those that begin within half a minute
/// share one, and there are at most two lists of each family.
pub struct FullScrapes {
    router: Router,
    readers: Arc<Semaphore>,
    /// By family. Locked while a list is made, so that the others wait for it and do not make their own.
    lists: [Mutex<Lists>; 2],
}

/// Lists live as long as a full scrape walks them.
#[derive(Default)]
struct Lists {
    newest: Weak<List>,
    older: Weak<List>,
}

struct List {
    info_hashes: Vec<InfoHash>,
    made: Instant,
}

impl FullScrapes {
    pub fn new(router: Router) -> Self {
        Self { router, readers: Arc::new(Semaphore::new(READERS)), lists: Default::default() }
    }

    /// Starts to walk all swarms of a family that this node has peers of, in the order of their info hashes, as a bencoded
    /// dictionary wants them. The walk ends early when the receiver is dropped, or with an error after ten minutes.
    ///
    /// # Errors
    /// See [`FullScrapeError`].
    pub async fn start(&self, family: Family) -> Result<mpsc::Receiver<Batch>, FullScrapeError> {
        let permit = self.readers.clone().try_acquire_owned().map_err(|_| FullScrapeError::Busy)?;
        let list = self.list(family).await?;
        let (batches, receiver) = mpsc::channel(WAITING);
        tokio::spawn(walk(self.router.clone(), family, list, permit, batches));
        Ok(receiver)
    }

    /// How many lists are in memory.
    pub async fn lists(&self) -> usize {
        let mut alive = 0;
        for lists in &self.lists {
            let lists = lists.lock().await;
            alive += [&lists.newest, &lists.older].iter().filter(|list| list.strong_count() > 0).count();
        }
        alive
    }

    /// All info hashes of a family, in order and up to half a minute old.
    async fn list(&self, family: Family) -> Result<Arc<List>, FullScrapeError> {
        let mut lists = self.lists[family as usize].lock().await;
        if let Some(newest) = lists.newest.upgrade() {
            if newest.made.elapsed() < FRESH {
                return Ok(newest);
            }
            if lists.older.strong_count() > 0 {
                return Err(FullScrapeError::Busy);
            }
        }
        let info_hashes = self.router.info_hashes(family).await?;
        let list = Arc::new(List { info_hashes, made: Instant::now() });
        // Only now, as making a list may fail.
        if lists.older.strong_count() == 0 {
            lists.older = std::mem::take(&mut lists.newest);
        }
        lists.newest = Arc::downgrade(&list);
        Ok(list)
    }
}

/// Sends the swarms of `list` as fast as they are read.
async fn walk(
    router: Router,
    family: Family,
    list: Arc<List>,
    permit: OwnedSemaphorePermit,
    batches: mpsc::Sender<Batch>,
) {
    let walked = timeout(LONGEST, router.walk(family, &list.info_hashes, &batches)).await.unwrap_or(Err(Unavailable));
    drop((list, permit));
    if let Err(unavailable) = walked {
        // The reader may have gone.
        let _ = batches.send(Err(unavailable)).await;
    }
}

impl Router {
    async fn info_hashes(&self, family: Family) -> Result<Vec<InfoHash>, Unavailable> {
        let mut info_hashes = Vec::new();
        for owner in (0..self.owners.load().len()).map(OwnerIndex) {
            // Downwards from above any position, see `Store::swarm`.
            let mut end = usize::MAX;
            while end > 0 {
                let names = move |partitions: &mut Partitions, _| names(partitions, family, end);
                let (found, next) = self.visit_owner(owner, names).await?;
                info_hashes.extend(found);
                end = next;
            }
        }
        info_hashes.sort_unstable();
        // A swarm that moved during the walk was seen twice.
        info_hashes.dedup();
        info_hashes.shrink_to_fit();
        Ok(info_hashes)
    }

    async fn walk(
        &self,
        family: Family,
        info_hashes: &[InfoHash],
        batches: &mpsc::Sender<Batch>,
    ) -> Result<(), Unavailable> {
        for info_hashes in info_hashes.chunks(BATCH) {
            let keys: Vec<_> = info_hashes.iter().map(|info_hash| self.owners.key(*info_hash)).collect();
            let counts = self.scrape_here(family, &keys).await?;
            let swarms = info_hashes.iter().copied().zip(counts);
            // A swarm of tombstones alone does not exist for clients.
            let living = swarms.filter(|(_, counts)| counts.seeders + counts.leechers > 0);
            if batches.send(Ok(living.collect())).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// The info hashes of up to [`BATCH`] swarms below the position `end`, and where to continue.
fn names(partitions: &Partitions, family: Family, end: usize) -> (Vec<InfoHash>, usize) {
    fn of<F: AddressFamily>(store: &Store<F>, end: usize) -> (Vec<InfoHash>, usize) {
        let end = end.min(store.len());
        let start = end.saturating_sub(BATCH);
        ((start..end).filter_map(|at| store.swarm(at)).map(|(info_hash, ..)| info_hash).collect(), start)
    }
    match family {
        Family::V4 => of(&partitions.v4, end),
        Family::V6 => of(&partitions.v6, end),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Owners;
    use crate::router::tests::idle_owner;
    use tidings_common::clock::SystemClock;
    use tidings_swarm::{KeyedHash, PartitionCount};

    #[tokio::test(start_paused = true)]
    async fn a_list_that_cannot_be_made_takes_no_place() {
        let owners = Arc::new(Owners::new(KeyedHash::new(&[1; 16]), PartitionCount::new(4)));
        let scrapes = FullScrapes::new(Router::new(owners.clone(), None, Arc::new(SystemClock::start())));
        let _in_use = scrapes.list(Family::V4).await.ok().unwrap();
        tokio::time::advance(FRESH).await;
        owners.set(OwnerIndex(0), &idle_owner(0).await);
        for _ in 0..2 {
            assert_eq!(scrapes.list(Family::V4).await.err(), Some(FullScrapeError::Unavailable(Unavailable)));
        }
    }
}
