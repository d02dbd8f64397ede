//! Assembly of private mode.

use std::sync::Arc;

use tidings_accounting::{Accounting, Options, Storage};
use tidings_config::Settings;
use tidings_tracker::access::Access;
use tidings_tracker::private::Private;
use tidings_tracker::tables::Tables;
use tidings_tracker::workers::{Workers, run_blocking};

use super::core::Core;
use super::error::StartError;

/// Opens the accounts. Returns `None` in public mode.
pub(super) async fn open(
    settings: &Settings,
    core: &Core,
    access: &Arc<Access>,
    tables: &Tables,
    cluster_key: &[u8; 16],
) -> Result<Option<Arc<Private>>, StartError> {
    let Some(directory) = tables.directory.clone() else { return Ok(None) };
    let (private, clock) = (&settings.private, core.common.clock.clone());
    // Validation requires a data directory. Only tests have none.
    let storage = settings.node.data_dir.as_deref().map_or_else(Storage::in_memory, Storage::in_dir);
    let options = Options {
        checkpoint_interval: private.checkpoint_interval,
        max_unsettled: private.max_unsettled_announces,
        retention: private.journal_retention,
    };
    let opened = run_blocking(move || Accounting::open(storage, clock, rand::random(), options)).await;
    let accounting = Arc::new(opened?);
    let clock = core.common.clock.clone();
    Ok(Some(Arc::new(Private::new(settings, directory, accounting, access.clone(), clock, cluster_key))))
}

/// Starts the workers that store and settle announces.
pub fn spawn_accounting(workers: &Workers, accounting: &Arc<Accounting>) {
    workers.spawn("accounting-batcher", accounting.clone(), Accounting::run_batcher);
    workers.spawn("accounting-journal", accounting.clone(), Accounting::run_journal);
    workers.spawn("accounting-checkpoints", accounting.clone(), Accounting::run_checkpoints);
}
