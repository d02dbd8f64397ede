//! Maintenance workers on the control runtime.

use std::sync::Arc;
use std::time::Duration;

use tidings_admin::{self as admin, Context};
use tidings_telemetry::event_loop::EventLoop;
use tidings_tracker::frontend::http::Tls;
use tidings_tracker::outcomes::KernelLosses;
use tidings_tracker::workers::Workers;
use tokio::time::sleep;

use super::cluster::{Cluster, rotation};
use super::core::Core;
use super::features::PrivateMode;
use super::{heap, inspection};

const CLIENT_DATA_EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// Spawns the workers that already run while the node restores its snapshots and joins the cluster.
pub(crate) fn spawn_process_workers(
    workers: &Workers,
    core: &Core,
    control_loop: &Arc<EventLoop>,
    tls: Option<Arc<Tls>>,
    is_private: bool,
) {
    if !is_private {
        spawn_heap(workers, core, None);
    }
    let state = (control_loop.clone(), core.common.clock.clone());
    workers.spawn("control-lag", state, |(event_loop, clock)| async move { event_loop.watch(&*clock).await });
    if let Some(tls) = tls {
        workers.spawn("tls-reload", tls, Tls::watch);
    }
}

/// Spawns the worker that manages the heap. In private mode, it follows the ledger's checkpoints.
pub(crate) fn spawn_heap(workers: &Workers, core: &Core, private: Option<Arc<dyn PrivateMode>>) {
    let state = (core.routes.clone(), private, core.common.clock.clone());
    workers.spawn("heap", state, |(routes, private, clock)| heap::run(routes, private, clock));
}

/// Spawns the workers that need a fully assembled node.
pub(crate) fn spawn_node_workers(workers: &Workers, context: &Arc<Context>, cluster: Option<&Cluster>) {
    workers.spawn("load-meter", Arc::downgrade(context), admin::measure);
    workers.spawn("health", context.clone(), admin::health::monitor);
    workers.spawn("seeders", context.clone(), admin::watch_seeders);
    workers.spawn("outliers", context.clone(), admin::health::outliers::compare);
    let keys = cluster.and_then(|cluster| cluster.keys.clone());
    if let Some(keys) = &keys {
        rotation::spawn_workers(workers, context, keys);
    }
    workers.spawn("inspection", (context.clone(), keys), |(context, keys)| inspection::run(context, keys));
    let losses = KernelLosses {
        outcomes: context.outcomes.clone(),
        addrs: [&context.addrs.udp[..], &context.addrs.udp_proxied].concat(),
        listeners: context.addrs.http.iter().copied().chain(context.addrs.mtls).collect(),
        outboxes: context.outboxes.clone(),
    };
    workers.spawn("kernel-losses", losses, KernelLosses::run);
    workers.spawn("client-data-expiry", context.clone(), expire_client_data);
    workers.spawn("blocked-connections", context.http.clone(), |http| {
        http.connections.clone().close_blocked(http.access.clone())
    });
    if let Some(tls) = context.http.tls.clone().filter(|_| context.settings.tls.shared) {
        workers.spawn("shared-certificate", (context.certificate.clone(), tls), |(shared, tls)| shared.serve(tls));
    }
}

/// Enforces the retention of client data on an idle node, where no request would evict it.
async fn expire_client_data(context: Arc<Context>) {
    loop {
        sleep(CLIENT_DATA_EXPIRY_INTERVAL).await;
        context.router.evict_stale_cache();
        context.pseudonyms.forget(context.clock.now());
        context.outcomes.recent.forget(context.clock.uptime());
        context.outcomes.watches.forget(context.clock.uptime());
        context.http.access.stats().pseudonyms().forget(context.clock.now());
    }
}
