//! Heap tuning: huge pages for the store, and the release of free memory after a backlog or a checkpoint.
//!
//! Store access is random, so with 4 KiB pages nearly every announce misses the TLB several times, and in a virtual
//! machine each miss costs two page walks. Most systems provide huge pages only on request and the allocator does not
//! request them, so this worker calls `madvise` on heap mappings as they appear. Private mode does without: its
//! announces cost far more than those misses, and huge pages would keep the gaps between short-lived entries resident.
//!
//! A backlog and the connections that carry it take tens of megabytes. glibc keeps them once they are freed, because
//! long-lived allocations lie in between. The worker trims the heap, and withdraws huge pages from mappings that this
//! leaves sparse, whose holes `khugepaged` would fill again.
//!
//! An accounting checkpoint indexes its announces on whichever blocking thread is free. Each thread has its own arena, and
//! without a trim each arena would keep the memory of its largest checkpoint.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use procfs::ProcResult;
use procfs::process::{MMPermissions, MMapPath, MemoryMap, Process};
use tidings_common::clock::Clock;
use tidings_tracker::net::{advise_huge_pages, trim_heap};
use tidings_tracker::router::SharedRoutes;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::features::PrivateMode;

/// Memory touched before its mapping is found stays on small pages until the kernel collapses them.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Skips mappings smaller than two huge pages, such as stacks.
const MIN_MAPPING_BYTES: u64 = 4 << 20;
/// Queued deltas from which a backlog is worth a trim, which briefly blocks allocations.
const MIN_BACKLOG_BYTES: usize = 2 << 20;
/// Time from the end of a backlog to the trim. Extra connections stay open for a minute.
const TRIM_DELAY: Duration = Duration::from_secs(80);
/// Settled announces from which a checkpoint is worth a trim. They take about 4 MB.
const MIN_CHECKPOINT_LEN: usize = 15_000;
/// Interval at which sparse mappings are checked for having filled up.
const SPARSE_CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// Detects the end of a large checkpoint from the number of unsettled announces.
#[derive(Default)]
struct Checkpoints {
    peak: usize,
    previous: usize,
}

impl Checkpoints {
    fn has_ended(&mut self, unsettled: usize) -> bool {
        let is_falling = unsettled < std::mem::replace(&mut self.previous, unsettled);
        self.peak = self.peak.max(unsettled);
        if is_falling || self.peak - unsettled < MIN_CHECKPOINT_LEN {
            return false;
        }
        self.peak = unsettled;
        true
    }
}

/// Never returns. Missing `/proc` or huge pages are not a failure.
pub(crate) async fn run(routes: Option<SharedRoutes>, private: Option<Arc<dyn PrivateMode>>, clock: Arc<dyn Clock>) {
    let mut scanned_size = None;
    let mut advised = Vec::new();
    let mut sparse = Vec::new();
    let mut trim_at = None;
    let mut check_at = None;
    let mut checkpoints = Checkpoints::default();
    let wants_huge_pages = private.is_none();
    if !wants_huge_pages {
        // Some systems provide them without a request. A kernel that refuses this has none.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
    loop {
        let now = Instant::now();
        if routes.as_ref().is_some_and(|routes| routes.load().queued_bytes() >= MIN_BACKLOG_BYTES) {
            trim_at = Some(now + TRIM_DELAY);
        }
        let has_settled = private.as_ref().is_some_and(|it| checkpoints.has_ended(it.unsettled_len()));
        let trim = trim_at.take_if(|at| *at <= now).is_some() || has_settled;
        if trim || check_at.is_some_and(|at| at <= now) {
            let task = spawn_blocking(move || {
                if trim {
                    let began = Instant::now();
                    trim_heap();
                    tracing::debug!(event = "heap_trimmed", took = ?began.elapsed(), "released free memory");
                }
                if wants_huge_pages { advise_by_density() } else { Ok(Vec::new()) }
            });
            sparse = task.await.ok().and_then(Result::ok).unwrap_or_default();
            check_at = (!sparse.is_empty()).then_some(now + SPARSE_CHECK_INTERVAL);
        }
        // The size of the address space is far cheaper to read than the mappings.
        let size = Process::myself().and_then(|process| process.statm()).ok().map(|pages| pages.size);
        if wants_huge_pages && size != scanned_size {
            advised = advise_new(&advised, &sparse).unwrap_or_default();
            scanned_size = size;
        }
        sleep(clock.until_tick(SCAN_INTERVAL)).await;
    }
}

/// Requests huge pages for mappings that are new or have grown, unless they are `sparse`. Returns all mappings.
fn advise_new(advised: &[Range<u64>], sparse: &[Range<u64>]) -> ProcResult<Vec<Range<u64>>> {
    let mappings: Vec<_> = Process::myself()?.maps()?.iter().filter_map(heap_range).collect();
    let is_sparse = |mapping: &Range<u64>| sparse.iter().any(|it| it.start < mapping.end && mapping.start < it.end);
    let new = mappings.iter().filter(|mapping| !advised.contains(mapping) && !is_sparse(mapping));
    for mapping in new {
        advise_huge_pages(mapping, true);
    }
    Ok(mappings)
}

/// Allows huge pages only in mappings that are at least seven eighths resident. Returns the others.
fn advise_by_density() -> ProcResult<Vec<Range<u64>>> {
    let mut sparse = Vec::new();
    for map in Process::myself()?.smaps()?.iter().filter(|map| map.perms.contains(MMPermissions::WRITE)) {
        let (Some(range), Some(resident)) = (heap_range(map), map.extension.map.get("Rss")) else { continue };
        let is_dense = *resident >= (range.end - range.start) / 8 * 7;
        advise_huge_pages(&range, is_dense);
        sparse.extend((!is_dense).then_some(range));
    }
    Ok(sparse)
}

/// Returns the addresses of a mapping of the allocator. Includes inaccessible ones, because arenas grow into them.
fn heap_range(map: &MemoryMap) -> Option<Range<u64>> {
    let (start, end) = map.address;
    let is_private_data = !map.perms.intersects(MMPermissions::EXECUTE | MMPermissions::SHARED);
    let is_anonymous = matches!(map.pathname, MMapPath::Anonymous | MMapPath::Heap);
    (is_anonymous && is_private_data && end - start >= MIN_MAPPING_BYTES).then_some(start..end)
}
