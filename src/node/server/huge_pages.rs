//! Huge pages for the heap.
//!
//! Store access is random, so with 4 KiB pages nearly every announce misses the TLB several times, and in a virtual
//! machine each miss costs two page walks. Most systems provide huge pages only on request and the allocator does not
//! request them, so this worker calls `madvise` on heap mappings as they appear.

use std::time::Duration;

use procfs::process::{MMPermissions, MMapPath, Process};
use tokio::time::{MissedTickBehavior, interval};

use crate::net::advise_huge_pages;

/// Memory touched before its mapping is found stays on small pages until the kernel collapses them.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Skips mappings smaller than two huge pages, such as stacks.
const MIN_MAPPING_BYTES: u64 = 4 << 20;

/// Never returns. Idles on systems without `/proc` or huge pages, which is not a failure.
pub(crate) async fn run() {
    advise_while_supported().await;
    std::future::pending().await
}

async fn advise_while_supported() {
    let mut ticks = interval(SCAN_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // A mapping that has grown counts as new.
    let mut known = Vec::new();
    loop {
        ticks.tick().await;
        let Ok(mappings) = heap() else { return };
        for &(start, end) in mappings.iter().filter(|mapping| !known.contains(*mapping)) {
            let advised = usize::try_from(start).ok().zip(usize::try_from(end - start).ok());
            if !advised.is_some_and(|(start, len)| advise_huge_pages(start, len)) {
                return;
            }
        }
        known = mappings;
    }
}

/// Lists the allocator's mappings, including inaccessible ones because arenas grow into them.
fn heap() -> procfs::ProcResult<Vec<(u64, u64)>> {
    let maps = Process::myself()?.maps()?;
    let heap = maps.into_iter().filter(|map| {
        let executable = map.perms.intersects(MMPermissions::EXECUTE | MMPermissions::SHARED);
        let anonymous = matches!(map.pathname, MMapPath::Anonymous | MMapPath::Heap);
        anonymous && !executable && map.address.1 - map.address.0 >= MIN_MAPPING_BYTES
    });
    Ok(heap.map(|map| map.address).collect())
}
