//! Periodic export of full scrapes to files, which a web server can publish at no cost to the tracker.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::Clock;
use tidings_common::files::TEMPORARY;
use tidings_protocol::bencode;
use tidings_tracker::access::{Access, AccessLists};
use tidings_tracker::router::{FullScrapeBatch, FullScrapeError, FullScrapes, Unavailable};
use tidings_tracker::workers::run_blocking;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const FILE_NAME: &str = "scrape.zst";
const EXPORT_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
enum ScrapeFileError {
    #[error(transparent)]
    Start(#[from] FullScrapeError),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("the node is stopping")]
    Stopped,
    #[error("cannot write {}: {error}; check announce.full_scrape_dir", path.display())]
    Write { path: PathBuf, error: io::Error },
}

/// Writes the counts of all torrents as a Zstandard-compressed scrape response (BEP 48), except in emergency mode.
pub(crate) async fn write_scrapes(dir: PathBuf, scrapes: FullScrapes, access: Arc<Access>, clock: Arc<dyn Clock>) {
    loop {
        if !access.emergency().is_on(clock.uptime()) {
            match write_scrape(dir.join(FILE_NAME), scrapes.start().await, access.all_lists()).await {
                Ok(()) => tracing::debug!(worker = "scrape-files", "wrote {FILE_NAME}"),
                Err(error) => tracing::warn!(worker = "scrape-files", "cannot update {FILE_NAME}: {error}"),
            }
        }
        tokio::time::sleep(EXPORT_INTERVAL).await;
    }
}

async fn write_scrape(
    path: PathBuf,
    batches: Result<mpsc::Receiver<FullScrapeBatch>, FullScrapeError>,
    lists: Arc<AccessLists>,
) -> Result<(), ScrapeFileError> {
    let batches = batches?;
    // The blocking task outlives this future if the worker is cancelled.
    let stop = CancellationToken::new();
    let _cancel_on_drop = stop.clone().drop_guard();
    run_blocking(move || compress(&path, batches, &lists, &stop)).await
}

/// Streams the batches to a temporary file, then renames it to `path`.
fn compress(
    path: &Path,
    mut batches: mpsc::Receiver<FullScrapeBatch>,
    lists: &AccessLists,
    stop: &CancellationToken,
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
        for (info_hash, counts) in shown {
            bencode::write_scrape_entry(&mut text, info_hash, counts);
        }
        out.write_all(&text).map_err(failed)?;
        text.clear();
    }
    // During shutdown the stream may be truncated.
    if stop.is_cancelled() {
        return Err(ScrapeFileError::Stopped);
    }
    bencode::write_scrape_end(&mut text);
    let written = out.write_all(&text).and_then(|()| out.finish()?.sync_all());
    written.and_then(|()| fs::rename(&temporary, path)).map_err(failed)
}

#[cfg(test)]
mod tests {
    use tidings_common::clock::{Now, SystemClock};
    use tidings_config::Settings;
    use tidings_telemetry::trace::Traces;
    use tidings_tracker::access::FileLists;

    use super::*;
    use crate::server::Core;

    #[tokio::test(start_paused = true)]
    async fn skips_export_in_emergency_mode() {
        let settings = Settings::default();
        let clock = Arc::new(SystemClock::start());
        let core = Core::new(&settings, &[1; 16], None, clock.clone(), Traces::off());
        let access = Arc::new(Access::new(FileLists::default(), &settings, 7, core.common.emergency.clone()));
        for (left, files) in [(3_600_000, 0), (0, 1)] {
            access.emergency().set_end(left, Now::default());
            let dir = tempfile::tempdir().unwrap();
            let scrapes = FullScrapes::new(core.router.clone());
            let writer = write_scrapes(dir.path().into(), scrapes, access.clone(), clock.clone());
            assert!(tokio::time::timeout(EXPORT_INTERVAL / 2, writer).await.is_err());
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), files);
        }
    }
}
