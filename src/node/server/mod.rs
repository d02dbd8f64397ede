//! A whole node, built in parts: [`Core`] stores and answers, [`Frontends`] serve clients, [`Cluster`] connects it to the
//! other nodes, and [`ops`](crate::ops) reports its state. Simulations and tests build the same parts without the rest.

mod background;
pub mod cluster;
pub mod core;
mod error;
mod files;
pub mod frontends;
mod huge_pages;
mod memory;
mod operations;
mod owner_restarts;
mod patience;
mod scrape_files;
mod secret;
mod sockets;
mod threads;

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorRef;

pub use self::cluster::{Cluster, ClusterError, ClusterParts, Identity, MemberSource};
pub use self::core::Core;
pub use self::error::{ReloadError, StartError};
pub use self::files::Installed;
pub use self::frontends::Frontends;
pub use self::secret::{Secret, SecretError};
pub use self::sockets::BindError;
pub use crate::ops::Addrs;

use self::background::Background;
use self::core::OWNER_TICK;
use self::files::{Files, Reloaded};
use self::operations::ReportedParts;
use self::owner_restarts::OwnerRestarts;
use self::patience::Patience;
use self::sockets::Sockets;
use self::threads::Threads;
use crate::access::shared::ChangeLog;
use crate::net::inherited::{self, InheritedSockets};
use crate::ops;
use crate::partition::snapshot::{self, DataDir, Snapshots};
use crate::partition::{OwnerThread, Start};
use crate::router::Router;
use tidings_cluster::Conflict;
use tidings_common::clock::Clock;
use tidings_common::config::Settings;
use tidings_common::telemetry::trace::{TraceExport, Traces};

/// Owners on each thread. A single one would make the rest of its thread wait for every long batch; measured, more than
/// two make the batches smaller and cost throughput.
const OWNERS_PER_THREAD: usize = 2;
/// How long the owners may take to finish when the node stops.
const STOP: Duration = Duration::from_secs(5);

/// A running node.
pub struct Node {
    context: Arc<ops::Context>,
    frontends: Frontends,
    supervisor: ActorRef<Start>,
    snapshots: Option<Snapshots>,
    threads: Threads,
    cluster: Option<Cluster>,
    ops: Option<ops::Server>,
    background: Background,
}

impl Node {
    /// Starts a node. Must be called within the control runtime, on which the supervisor lives. Traces go to `export`, if
    /// there is one.
    ///
    /// # Errors
    /// See [`StartError`]. The parts that had been started stop again.
    pub async fn start(
        mut settings: Settings,
        clock: Arc<dyn Clock>,
        export: Option<&TraceExport>,
    ) -> Result<Self, StartError> {
        settings.limits.fit_into(memory::available());
        // ---- Files and identity: mistakes in the settings show before anything starts ----
        let patience = Patience::new(Duration::from_secs(settings.node.start_timeout.into()));
        let files = patience.attempt(async || Files::load(&settings, &*clock)).await?;
        let identity = patience.attempt(async || Ok(Identity::new(&settings, &files.secret, &*clock).await?)).await?;
        let token = ops::Token::of_node(&settings, rand::random())?;
        tracing::debug!(event = "files_loaded", "files loaded");

        // ---- Sockets ----
        let (sockets, ops_listener) = bind_sockets(&settings, identity.as_ref(), &patience).await?;
        let mut addrs = sockets.addrs.clone();
        addrs.ops = ops_listener.as_ref().map(TcpListener::local_addr).transpose()?;
        tracing::debug!(event = "sockets_bound", ?addrs, threads = sockets.of_threads.len(), "sockets bound");

        // ---- Core: owners, router, replication ----
        let key = &files.secret.placement;
        let traces = export.map_or_else(Traces::off, |export| Traces::new(export, clock.clone(), rand::random));
        let core = Core::new(&settings, key, identity.as_ref().map(|identity| &identity.me), clock, traces);
        tracing::debug!(event = "core_built", partitions = settings.cluster.partitions, "core built");

        // ---- Frontends ----
        let frontends = Frontends::new(&settings, &core, &files.secret, files.lists, files.tls.clone())?;
        let lists = patience.attempt(async || open_lists(&settings, &frontends, &core)).await?;
        tracing::debug!(event = "frontends_built", tls = files.tls.is_some(), "frontends built");

        // ---- Threads, background workers and owners ----
        let (mut threads, restarts) = (Threads::start(sockets)?, OwnerRestarts::default());
        let background = Background::start(files.tls.as_ref());
        let supervisor = start_owners(&core, &threads, &restarts).await?;

        // ---- Snapshots: restored before clients are served, so that they do not get empty swarms ----
        let snapshots = restore_snapshots(&settings, files.data_dir, &core, &restarts).await?;

        // ---- Cluster: joined before clients are served, for the same reason ----
        let cluster = match (identity, core.routes.clone()) {
            (Some(identity), Some(routes)) => {
                let parts = ClusterParts::new(&settings, identity, files.keys, routes, &core);
                Some(join_cluster(&settings, &core, parts, &restarts, &lists).await?)
            }
            _ => None,
        };

        // ---- Serve ----
        threads.serve(&frontends, &settings.announce.trusted_proxies, OWNER_TICK)?;
        let certificate = background.serve(&settings, &core, &frontends, &files.secret, &lists);
        tracing::debug!(event = "frontends_serving", "frontends serving");

        // ---- Operations ----
        let parts = ReportedParts {
            core: &core,
            frontends: &frontends,
            threads: &threads,
            background: &background,
            snapshots: snapshots.as_ref(),
            cluster: cluster.as_ref(),
        };
        let context = parts.start_reporting(settings, addrs, lists, certificate);
        let ops = ops_listener.map(|listener| ops::Server::start(listener, context.clone(), token)).transpose()?;
        tracing::debug!(event = "ops_started", addr = ?context.addrs.ops, "operations started");

        Ok(Self { context, frontends, supervisor, snapshots, threads, cluster, ops, background })
    }

    pub fn addrs(&self) -> &Addrs {
        &self.context.addrs
    }

    pub fn router(&self) -> &Router {
        &self.context.router
    }

    /// The parts of the node that its operations report on.
    pub fn context(&self) -> &ops::Context {
        &self.context
    }

    /// Loads the access lists, the certificate, the keys for connection ids and those of the cluster again, and puts
    /// them to use if all of them are good. Requests see the new ones from then on.
    ///
    /// # Errors
    /// When one of them cannot be used. Nothing changes then.
    pub fn reload(&self) -> Result<Installed, ReloadError> {
        let cluster = self.cluster.as_ref();
        let loaded = Reloaded::load(&self.context.settings, &self.frontends, cluster, &*self.context.clock)?;
        let installed = loaded.install(&self.frontends, cluster);
        tracing::debug!(event = "reload_installed", %installed, "reloaded files are in use");
        Ok(installed)
    }

    /// Returns when an operator has requested that the node leaves its cluster.
    pub async fn leave_requested(&self) {
        self.context.leave.notified().await;
    }

    /// Returns when the partition manager has failed: without it the node would keep an outdated view of its cluster.
    pub async fn failed(&self) {
        match &self.cluster {
            Some(cluster) => cluster.manager_failed().await,
            None => std::future::pending().await,
        }
    }

    /// Waits for a conflict that requires the node to stop.
    pub async fn conflict(&self) -> Conflict {
        let Some(cluster) = &self.cluster else { return std::future::pending().await };
        let mut conflict = cluster.conflict();
        let found = conflict.wait_for(|conflict| conflict.as_ref().is_some_and(Conflict::must_stop)).await;
        let found = found.ok().and_then(|conflict| conflict.clone());
        match found {
            Some(conflict) => conflict,
            None => std::future::pending().await,
        }
    }

    /// Hands its partitions off, stops listening, lets the owners finish, writes a last snapshot, and ends the threads.
    pub async fn stop(mut self) {
        if let Some(ops) = &self.ops {
            ops.stopping();
        }
        if let Some(cluster) = &self.cluster {
            cluster.leave().await;
        }
        self.background.stop();
        self.threads.stop_frontends().await;
        tracing::debug!(event = "frontends_stopped", "frontends stopped");

        if let Some(cluster) = self.cluster {
            cluster.flush().await;
            cluster.stop().await;
        }
        if let Some(snapshots) = self.snapshots {
            snapshots.finish().await;
            tracing::debug!(event = "snapshots_finished", "last snapshot finished");
        }

        // An actor that does not stop in time ends with its thread.
        let _ = self.supervisor.stop_and_wait(None, Some(STOP)).await;
        self.threads.end();
        if let Some(ops) = self.ops {
            ops.stop().await;
        }
        tracing::debug!(event = "node_stopped", "node stopped");
    }
}

/// The sockets of each serving thread, and the listener for operations.
async fn bind_sockets(
    settings: &Settings,
    identity: Option<&Identity>,
    patience: &Patience,
) -> Result<(Sockets, Option<TcpListener>), StartError> {
    let announce = &settings.announce;
    let threads = match announce.threads {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        threads => threads,
    };
    let mut inherited = InheritedSockets::take();
    let udp = [&announce.udp[..], &announce.udp_proxied].concat();
    if let Err(error) = inherited.close_others(&udp, &announce.http, threads).await {
        tracing::warn!("the service manager has not closed old sockets; stop and start the service: {error}");
    }
    let bound = patience.attempt(async || {
        let mut sockets = Sockets::bind(announce, threads, inherited.try_clone()?)?;
        if let Some(path) = &announce.http_socket {
            sockets.bind_unix(path)?;
        }
        let ops_listener = settings.ops.listen.map(sockets::bind_ops).transpose()?;
        if let Some(identity) = identity {
            sockets::check_cluster(identity.gossip, identity.link)?;
        }
        Ok((sockets, ops_listener))
    });
    let (sockets, ops_listener) = bound.await?;
    sockets.log_missing_families();
    if let Err(error) = inherited::keep(&sockets.descriptors()) {
        tracing::warn!("the service manager does not keep the sockets for a restart: {error}");
    }
    Ok((sockets, ops_listener))
}

async fn start_owners(core: &Core, threads: &Threads, restarts: &OwnerRestarts) -> Result<ActorRef<Start>, StartError> {
    // Owners of neighbouring partitions live on different threads.
    let places: Vec<OwnerThread> = (0..OWNERS_PER_THREAD).flat_map(|_| threads.owner_threads()).collect();
    let supervisor = core.start_owners(places, rand::random(), restarts.callback()).await?;
    tracing::debug!(event = "owners_started", owners = core.router.owners().load().len(), "owners started");
    Ok(supervisor)
}

/// The lists that operators change while the node runs.
fn open_lists(settings: &Settings, frontends: &Frontends, core: &Core) -> Result<Arc<ChangeLog>, StartError> {
    let (access, clock) = (frontends.http.access.clone(), core.common.clock.clone());
    Ok(Arc::new(ChangeLog::open(settings.node.data_dir.as_deref(), access, clock)?))
}

async fn join_cluster(
    settings: &Settings,
    core: &Core,
    parts: ClusterParts,
    restarts: &OwnerRestarts,
    lists: &Arc<ChangeLog>,
) -> Result<Cluster, StartError> {
    let cluster = Cluster::start(settings, core, parts).await?;
    restarts.set_manager(cluster.manager().clone());
    let after = Duration::from_secs(settings.emergency.after_region_loss.into());
    cluster.share_lists(lists.clone(), settings.node.id.as_str().into(), after);
    cluster.wait_until_joined().await?;
    tracing::debug!(event = "cluster_built", "cluster part started");
    Ok(cluster)
}

/// `None` without a data directory.
async fn restore_snapshots(
    settings: &Settings,
    dir: Option<DataDir>,
    core: &Core,
    restarts: &OwnerRestarts,
) -> Result<Option<Snapshots>, StartError> {
    let Some(dir) = dir else { return Ok(None) };
    let config = snapshot::SnapshotConfig {
        node_id: settings.node.id.clone(),
        interval: Duration::from_secs(settings.node.snapshot_interval.into()),
        emergency: core.common.emergency.clone(),
        key: settings.node.snapshot_key.as_deref().map(secret::snapshot_key).transpose()?,
    };
    let (owners, clock) = (core.router.owners().clone(), core.common.clock.clone());
    let mut snapshots = Snapshots::start(config, dir, owners, clock, restarts.refill.clone())?;
    snapshots.restored().await;
    tracing::debug!(event = "snapshots_restored", "snapshots restored");
    Ok(Some(snapshots))
}
