//! Assembly of private mode.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_accounting::{Accounting, AccountingService, Options, Storage};
use tidings_cluster::NodeId;
use tidings_common::task::run_blocking;
use tidings_common::volume::Volume;
use tidings_config::Settings;
use tidings_tracker::metadata::MetadataService;
use tidings_tracker::private::{ClusterParts, Neighbours, Private, PrivateParts};
use tidings_tracker::tables::Tables;
use tidings_tracker::workers::Workers;

use super::background::spawn_heap;
use super::cluster::Cluster;
use super::core::Core;
use super::error::StartError;
use crate::admin::ClusterView;

/// Number of announces in memory, at about 200 bytes each, at which announces fail. A quarter of it starts a
/// checkpoint, so it is reached only if the disk fails or cannot keep up.
const MAX_UNSETTLED_ANNOUNCES: usize = 1_000_000;

/// Opens and verifies the files of the ledger, which are beside the tables. Returns `None` in public mode.
pub(super) async fn open(tables: &Tables) -> Result<Option<Storage>, StartError> {
    if tables.directory.is_none() {
        return Ok(None);
    }
    let volume: Arc<dyn Volume> = tables.metadata.volume().clone();
    Ok(Some(run_blocking(move || Storage::open(volume)).await?))
}

/// Starts private mode, and serves it to the other nodes. Returns `None` in public mode.
pub(super) async fn start(
    settings: &Settings,
    core: &Core,
    tables: &Tables,
    storage: Option<Storage>,
    cluster_key: &[u8; 16],
    cluster: Option<(&Cluster, &MetadataService)>,
    workers: &Workers,
) -> Result<Option<Arc<Private>>, StartError> {
    let Some((directory, storage)) = tables.directory.clone().zip(storage) else { return Ok(None) };
    let options = Options {
        checkpoint_interval: settings.private.checkpoint_interval,
        max_unsettled: MAX_UNSETTLED_ANNOUNCES,
        batch_delay: settings.announce.batch_delay,
    };
    let parts = PrivateParts {
        tables,
        directory,
        storage,
        options,
        clock: core.common.clock.clone(),
        cluster_key: *cluster_key,
        cluster: cluster.map(|(cluster, it)| ClusterParts { links: cluster.view().links, metadata: it.clone() }),
        process: rand::random(),
    };
    let private = Private::start(settings, parts).await?;
    supervise(workers, private.accounting.clone());
    spawn_heap(workers, core, Some(private.accounting.clone()));
    if let Some((cluster, _)) = cluster {
        cluster.services().register(AccountingService(private.accounting.clone()));
        // The node that writes to a site collects the unknown torrents of all nodes.
        cluster.services().register(private.unregistered.clone());
    }
    Ok(Some(private))
}

/// Starts the worker that tracks whether the node has the cluster's data. A new standalone node has it at once.
pub(super) async fn start_lifecycle(
    workers: &Workers,
    settings: &Settings,
    private: &Arc<Private>,
    cluster: Option<&Cluster>,
) {
    let current: Arc<dyn Fn() -> Neighbours + Send + Sync> = match cluster.map(Cluster::view) {
        Some(view) => {
            // Clients may already be waiting, and the first health check comes later.
            private.is_excluded.store(view.is_revoked.load(Relaxed), Relaxed);
            let has_joined = settings.cluster.issuer.is_some();
            let me = NodeId::from(settings.node.id.as_str());
            Arc::new(move || neighbours(&view, &me, has_joined))
        }
        None => Arc::new(Neighbours::default),
    };
    // The worker tries again, and health conditions report a failing disk.
    let _ = private.update_lifecycle(&current()).await;
    workers.spawn("grace-timers", private.clone(), Private::run_grace_timers);
    workers.spawn("private-lifecycle", (private.clone(), current), |(private, it)| private.run_lifecycle(it));
}

pub(super) fn neighbours(view: &ClusterView, me: &NodeId, has_joined: bool) -> Neighbours {
    let mut alive: BTreeSet<_> = view.links.all().iter().map(|link| link.target().id.clone()).collect();
    let Some(membership) = view.membership.upgrade() else {
        return Neighbours { alive, is_seed_missing: true, ..Neighbours::default() };
    };
    // A node that has joined with a token is never the first.
    let is_seed_missing = has_joined || membership.is_seed_missing();
    // A seed that has just been reached has no link yet.
    let members = membership.members().borrow().clone();
    alive.extend(members.0.iter().filter(|member| member.alive && member.id != *me).map(|member| member.id.clone()));
    let stopped = members.0.iter().filter(|member| member.has_stopped());
    Neighbours { alive, stopped: stopped.map(|member| member.id.clone()).collect(), is_seed_missing }
}

/// Reports a crash of the ledger, and stops it with `workers`.
fn supervise(workers: &Workers, accounting: Arc<Accounting>) {
    workers.spawn_graceful("ledger", |stop| async move {
        stop.run_until_cancelled(accounting.exited()).await;
        accounting.stop();
        accounting.exited().await;
    });
}
