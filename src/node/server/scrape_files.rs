//! Full scrapes as files, which a web server can offer to everybody at no cost to the tracker.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use crate::access::{Access, AccessLists};
use crate::router::{Batch, FullScrapeError, FullScrapes, Unavailable};
use tidings_common::clock::Clock;
use tidings_common::files::TEMPORARY;
use tidings_protocol::Family;
use tidings_protocol::bencode;

/// Time from one file to the next.
const EVERY: Duration = Duration::from_secs(600);

/// Why a file was not replaced.
#[derive(Debug, thiserror::Error)]
enum ScrapeFileError {
    #[error(transparent)]
    Start(#[from] FullScrapeError),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("the node stops")]
    Stopped,
    #[error("cannot write {}: {error}; check announce.full_scrape_dir", path.display())]
    Write { path: PathBuf, error: io::Error },
}

/// The worker `scrape-files`, until `stop` turns true: it writes the counts of all swarms that the node holds, as a
/// bencoded scrape reply (BEP 48) with Zstandard around it, one file for each address family.
pub async fn write_scrapes(
    dir: PathBuf,
    scrapes: FullScrapes,
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        for (family, name) in [(Family::V4, "scrape-ipv4.zst"), (Family::V6, "scrape-ipv6.zst")] {
            if access.emergency().is_on(clock.uptime()) {
                continue;
            }
            let path = dir.join(name);
            match write_scrape(path, scrapes.start(family).await, access.all_lists(), stop.clone()).await {
                Ok(()) => tracing::debug!(worker = "scrape-files", "{name} is new"),
                Err(error) => tracing::warn!(worker = "scrape-files", "{name} stays as it was: {error}"),
            }
        }
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(EVERY) => {}
        }
    }
}

async fn write_scrape(
    path: PathBuf,
    batches: Result<mpsc::Receiver<Batch>, FullScrapeError>,
    lists: Arc<AccessLists>,
    stop: watch::Receiver<bool>,
) -> Result<(), ScrapeFileError> {
    let batches = batches?;
    let written = tokio::task::spawn_blocking(move || compress(&path, batches, &lists, &stop));
    written.await.unwrap_or(Err(ScrapeFileError::Stopped))
}

/// Replaces the file when all of the new one is written.
fn compress(
    path: &Path,
    mut batches: mpsc::Receiver<Batch>,
    lists: &AccessLists,
    stop: &watch::Receiver<bool>,
) -> Result<(), ScrapeFileError> {
    let failed = |error| ScrapeFileError::Write { path: path.to_owned(), error };
    let temporary = path.with_added_extension(TEMPORARY);
    let file = File::create(&temporary).map_err(failed)?;
    // The web server must be able to read it, whatever the umask.
    file.set_permissions(Permissions::from_mode(0o644)).map_err(failed)?;
    let mut out = zstd::Encoder::new(file, zstd::DEFAULT_COMPRESSION_LEVEL).map_err(failed)?;
    let mut text = Vec::new();
    bencode::write_scrape_begin(&mut text);
    while let Some(batch) = batches.blocking_recv() {
        let batch = batch?;
        let shown = batch.iter().filter(|(info_hash, _)| lists.permits(info_hash));
        shown.for_each(|(info_hash, counts)| bencode::write_scrape_entry(&mut text, info_hash, counts));
        out.write_all(&text).map_err(failed)?;
        text.clear();
    }
    // If the node stops, the batches may have ended early.
    if *stop.borrow() {
        return Err(ScrapeFileError::Stopped);
    }
    bencode::write_scrape_end(&mut text);
    let written = out.write_all(&text).and_then(|()| out.finish()?.sync_all());
    written.and_then(|()| fs::rename(&temporary, path)).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::FileLists;
    use crate::server::Core;
    use tidings_common::clock::{Now, SystemClock};
    use tidings_common::config::Settings;
    use tidings_common::telemetry::trace::Traces;

    #[tokio::test(start_paused = true)]
    async fn no_files_are_written_in_emergency_mode() {
        let (settings, clock) = (Settings::default(), Arc::new(SystemClock::start()));
        let core = Core::new(&settings, &[1; 16], None, clock.clone(), Traces::off());
        let access = Arc::new(Access::new(FileLists::default(), &settings, 7, core.common.emergency.clone()));
        for (left, files) in [(3_600_000, 0), (0, 2)] {
            access.emergency().set_end(left, Now::default());
            let (dir, stop) = (tempfile::tempdir().unwrap(), watch::Sender::new(false));
            let scrapes = FullScrapes::new(core.router.clone());
            let writer = write_scrapes(dir.path().into(), scrapes, access.clone(), clock.clone(), stop.subscribe());
            assert!(tokio::time::timeout(EVERY / 2, writer).await.is_err());
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), files);
        }
    }
}
