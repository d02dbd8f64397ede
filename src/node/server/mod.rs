//! Node assembly and lifecycle.
//!
//! [`Core`] stores swarms, [`Frontends`] serve clients, [`Cluster`] connects to other nodes, and [`admin`] exposes the
//! node's state. Simulations and tests build these parts individually.

mod background;
pub mod cluster;
pub mod core;
pub mod descriptors;
mod error;
mod events;
mod files;
pub mod frontends;
mod heap;
mod inspection;
mod memory;
mod network;
mod owner_restarts;
mod private;
mod pseudonyms;
mod restarts;
mod scaling;
mod secret;
mod site;
mod sockets;
mod startup_retry;
mod threads;

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use ractor::ActorRef;
use tidings_api::Token;
use tidings_cluster::{Conflict, KeyDir};
use tidings_common::clock::Clock;
use tidings_common::identity::ClusterId;
use tidings_config::Settings;
use tidings_telemetry::event_loop::EventLoop;
use tidings_telemetry::trace::TraceExport;
use tidings_tracker::access::Access;
use tidings_tracker::frontend::http::SharedCertificate;
use tidings_tracker::metadata::Metadata;
use tidings_tracker::net::inherited::{self, InheritedSockets};
use tidings_tracker::partition::snapshot::{self, DataDir, Snapshots};
use tidings_tracker::partition::{OwnerThread, SupervisorMessage};
use tidings_tracker::private::{HandoverError, Private};
use tidings_tracker::router::Router;
use tidings_tracker::tables::Tables;
use tidings_tracker::workers::Workers;
use tidings_webtorrent::WebTorrent;

use self::cluster::Keys;
pub use self::cluster::{AdvertisedAddrs, Cluster, ClusterError, ClusterParts, Departure, Identity, MemberSource};
pub use self::core::Core;
pub(crate) use self::error::ReloadError;
pub use self::error::StartError;
pub(crate) use self::files::Installed;
use self::files::{Files, Reloaded};
use self::frontends::FrontendParts;
pub(crate) use self::frontends::Frontends;
use self::owner_restarts::OwnerRestarts;
use self::pseudonyms::ClientKeys;
pub use self::secret::{Secret, SecretError};
use self::site::Site;
pub use self::sockets::BindError;
use self::sockets::Sockets;
use self::startup_retry::StartupRetry;
use self::threads::Threads;
use crate::admin;
pub use crate::admin::Addrs;
use crate::setup::{Past, SettingsFile, Warnings};

/// With one owner per thread, every long batch delays the rest of the thread. More than two measurably reduce batch
/// size and throughput.
const OWNERS_PER_THREAD: usize = 2;
/// Time for another node to confirm the last announces. With the handoff, it fits the usual grace period of a minute.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
const OWNER_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// What the process knows about a node before starting it.
#[derive(Default)]
pub struct Launch {
    /// The site that [`Node::other_site`] has returned before a restart.
    pub adopted: Option<ClusterId>,
    /// The source of the settings, which is watched for changes.
    pub settings_file: Option<SettingsFile>,
    pub warnings: Warnings,
}

/// A running node.
pub struct Node {
    context: Arc<admin::Context>,
    site: Site,
    frontends: Frontends,
    supervisor: ActorRef<SupervisorMessage>,
    snapshots: Option<Snapshots>,
    threads: Threads,
    cluster: Option<Cluster>,
    admin: Option<admin::Server>,
    /// The issuer and certificate renewal. Stopped first, so that no node joins through one that is leaving.
    enrollment: Workers,
    background: Workers,
    /// Separate from `background`, because requests need them until the frontends have drained.
    accounting: Workers,
    /// Stopped after the owners, so that it gets their last announces.
    exporter: Workers,
}

impl Node {
    /// Starts a node, using the current runtime as its control runtime. Tracing is off without an `export`.
    ///
    /// # Errors
    /// If a file, socket or thread is unavailable, or the cluster rejects the node. Parts already started are stopped.
    pub async fn start(
        settings: Settings,
        clock: Arc<dyn Clock>,
        export: Option<&TraceExport>,
    ) -> Result<Self, StartError> {
        Self::launch(Launch::default(), settings, clock, export).await
    }

    /// Like [`start`](Self::start), with what the process already knows.
    ///
    /// # Errors
    /// The same.
    pub async fn launch(
        Launch { adopted, settings_file, mut warnings }: Launch,
        mut settings: Settings,
        clock: Arc<dyn Clock>,
        export: Option<&TraceExport>,
    ) -> Result<Self, StartError> {
        let configured = settings.clone();
        settings.limits.fit_into(memory::available());
        crate::enrollment::add_remembered_seeds(&mut settings);
        // Files and sockets come first, so that configuration errors surface before anything runs.
        let retry = StartupRetry::new(settings.node.startup_timeout);
        let files = retry.attempt(async || Files::load(&settings, &*clock, adopted)).await?;
        let site = files.site;
        let identify = async || Ok(Identity::new(&settings, &files.secret, site.label, &*clock, &mut warnings).await?);
        let identity = retry.attempt(identify).await?;
        let tokens = load_tokens(&settings, &mut warnings)?;
        tracing::debug!(event = "files_loaded", "files loaded");

        let (sockets, admin_listener) = bind_sockets(&settings, identity.as_ref(), &retry, &mut warnings).await?;
        let join_listener = retry.attempt(async || Ok(sockets::bind_join(settings.cluster.join_listen)?)).await?;
        let addrs = sockets.addrs.clone();

        let past = Past::read(&configured, &files.secret.placement);
        let setup =
            inspection::record(&settings, &files.secret, &files.lists, files.on_reload, settings_file, warnings, past);
        let key = &files.secret.placement;
        let client_keys = ClientKeys::new(&files.secret, identity.is_some());
        let traces = client_keys.tracer(export, clock.clone());
        let mut core = Core::new(&settings, key, identity.as_ref().map(|identity| &identity.me), clock, traces);

        let access = Access::new(files.lists, &settings, rand::random(), core.common.emergency.clone());
        let access = Arc::new(access.with_bans(core.common.bans.clone()).with_pseudonyms(client_keys.of_busiest));
        let tables = retry.attempt(async || open_tables(&site, &settings, &access, &core)).await?;
        let storage = retry.attempt(async || private::open(&tables).await).await?;
        let frontends = FrontendParts::new(&settings, client_keys.connection_ids, access.clone(), files.tls.clone())?;
        let incarnation = identity.as_ref().map_or_else(|| core.common.clock.now().wall_millis, |it| it.me.incarnation);
        let exporter = core.workers.group();
        retry.attempt(async || events::start(&settings, &core, frontends.connection_ids.clone(), &exporter)).await?;

        let mut threads = Threads::start(sockets, &core.workers)?;
        let restarts = OwnerRestarts::default();
        let background = core.workers.group();
        let control_loop = Arc::new(EventLoop::new("control".into()));
        background::spawn_process_workers(&background, &core, &control_loop, files.tls, settings.private.enabled);
        let supervisor = start_owners(&core, &threads, &restarts, &background).await?;
        core.webtorrent = start_webtorrent(&settings, &core, access, &threads);

        // Restore and join before serving, so that clients do not get empty swarms. Restore before joining, so that
        // pulls fetch only what is not on disk.
        let snapshots = restore_snapshots(&settings, files.data_dir, &core, &restarts, &background).await?;
        let cluster = start_cluster(&settings, &core, identity, files.keys, &restarts).await?;
        let metadata = cluster.as_ref().map(|it| it.attach_tables(&tables, &settings, &core.common.outcomes));
        let replication = cluster.as_ref().zip(metadata.as_ref());
        let accounting = core.workers.group();
        let private = private::start(&settings, &core, &tables, storage, key, replication, &accounting).await?;
        if let Some(cluster) = &cluster {
            wait_until_joined(&settings, cluster, &site, &tables, private.as_deref()).await?;
        }
        if let Some(private) = &private {
            private::start_lifecycle(&accounting, &settings, private, cluster.as_ref()).await;
        }

        let frontends = Frontends::new(&settings, &core, frontends, private);
        threads.serve(&frontends, &settings.announce.trusted_proxies, &supervisor)?;
        tracing::debug!(event = "frontends_serving", tls = frontends.http.tls.is_some(), "frontends serving");

        let context = Arc::new(admin::Context {
            settings,
            label: site.label,
            addrs,
            threads: threads.len(),
            router: core.router.clone(),
            udp: frontends.udp.clone(),
            http: frontends.http.clone(),
            webtorrent: core.webtorrent.clone(),
            outboxes: threads.outboxes().cloned().collect(),
            udp_receive_bytes: threads.udp_receive_bytes(),
            event_loops: threads.event_loops().cloned().chain([control_loop]).collect(),
            outcomes: core.common.outcomes.clone(),
            pseudonyms: client_keys.in_traces,
            peer_search: tokio::sync::Mutex::default(),
            load: admin::LoadMeter::default(),
            health: admin::health::Health::default(),
            setup,
            snapshots: snapshots.as_ref().map(Snapshots::status).cloned(),
            cluster: cluster.as_ref().map(Cluster::view),
            replication: core.common.replication.clone(),
            certificate: Arc::new(SharedCertificate::new(&files.secret.placement, tables.certificate.clone())),
            tables,
            workers: core.workers.clone(),
            site: Mutex::default(),
            leave: Arc::default(),
            clock: core.common.clock.clone(),
            incarnation,
            events: core.common.events.clone(),
            replayed: Mutex::default(),
        });
        background::spawn_node_workers(&background, &context, cluster.as_ref());
        attach_reports(&context, cluster.as_ref());
        let admin = admin_listener.map(|it| admin::Server::start(it, context.clone(), tokens)).transpose()?;
        tracing::debug!(event = "admin_started", addr = ?context.addrs.admin, "admin server started");

        Ok(Self {
            enrollment: crate::enrollment::start(&context, join_listener),
            context,
            site,
            frontends,
            supervisor,
            snapshots,
            threads,
            cluster,
            admin,
            background,
            accounting,
            exporter,
        })
    }

    pub fn addrs(&self) -> &Addrs {
        &self.context.addrs
    }

    pub fn router(&self) -> &Router {
        &self.context.router
    }

    /// Returns handles to the node's components, as used by the admin API.
    pub fn context(&self) -> &admin::Context {
        &self.context
    }

    /// Atomically reloads the list files, the TLS certificate, the connection ID keys and the cluster keys.
    ///
    /// # Errors
    /// If any file is unreadable or invalid, in which case nothing changes.
    pub fn reload(&self) -> Result<Installed, ReloadError> {
        let cluster = self.cluster.as_ref();
        let setup = &self.context.setup;
        let loaded = Reloaded::load(&self.context.settings, &self.frontends, cluster, &*self.context.clock);
        let loaded = loaded.inspect_err(|error| setup.files.lock().reload_failure = Some(error.to_string()))?;
        let installed = loaded.install(&self.frontends, cluster, setup);
        tracing::debug!(event = "reload_installed", %installed, "reloaded files are in use");
        Ok(installed)
    }

    /// Waits until an operator requests that the node leave its cluster.
    pub async fn leave_requested(&self) {
        self.context.leave.notified().await;
    }

    /// Waits until an actor crashes without which the node must stop, and returns its name for a message.
    pub async fn failed(&self) -> &'static str {
        let manager = OptionFuture::from(self.cluster.as_ref().map(Cluster::manager_failed));
        let ledger = OptionFuture::from(self.context.http.private.as_ref().map(|private| private.accounting.exited()));
        tokio::select! {
            Some(()) = manager => "partition manager",
            Some(()) = ledger => "ledger",
            else => std::future::pending().await,
        }
    }

    /// Waits until the node's network interfaces have been removed. A node that listens only on loopback needs none.
    pub async fn network_lost(&self) {
        let Addrs { udp, http, .. } = self.addrs();
        let mut listeners = udp.iter().chain(http).chain(&self.context.settings.cluster.gossip_listen);
        if listeners.all(|addr| addr.ip().is_loopback()) {
            std::future::pending::<()>().await;
        }
        network::lost().await;
    }

    /// Waits until a node without data finds that its cluster is another site than its key implies. It must then stop,
    /// and [launch](Self::launch) in that one.
    pub async fn other_site(&self) -> ClusterId {
        match &self.context.cluster {
            Some(view) => self.site.find_other(&self.context, view).await,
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

    /// Completes once the node holds its partitions, so that another node may be restarted.
    pub fn loaded(&self) -> impl Future<Output = ()> + use<> {
        OptionFuture::from(self.cluster.as_ref().map(Cluster::loaded)).map(drop)
    }

    /// Shuts down gracefully. The cluster expects the node back.
    pub async fn stop(self) {
        self.depart(Departure::Stop).await;
    }

    /// Shuts down: turns unready, has other nodes take over, drains the frontends, hands over the records, and completes
    /// the snapshot.
    pub async fn depart(self, departure: Departure) {
        self.enrollment.stop().await;
        if departure != Departure::Isolated {
            if let Some(admin) = &self.admin {
                admin.stopping();
            }
            // First, so that the remaining clients are still served from this node's partitions.
            tokio::time::sleep(self.context.settings.node.shutdown_delay).await;
        }
        if let Some(cluster) = &self.cluster {
            if departure == Departure::Leave {
                cluster.leave().await;
            }
            cluster.withdraw().await;
        }
        self.background.stop().await;
        self.threads.stop_frontends().await;
        tracing::debug!(event = "frontends_stopped", "frontends stopped");
        if let Some(private) = self.context.http.private.as_ref() {
            let result = private.hand_over(HANDOVER_TIMEOUT).await;
            if result == Err(HandoverError::Pending) {
                tracing::warn!(
                    event = "handover_incomplete",
                    "no other node has confirmed that it has all users and totals; keep this node's data directory"
                );
            }
        }
        self.accounting.stop().await;

        if let Some(cluster) = self.cluster {
            let unconfirmed = cluster.hand_over(departure).await;
            report_handover(unconfirmed, self.snapshots.is_some(), departure);
            cluster.stop().await;
        }
        if let Some(snapshots) = self.snapshots {
            snapshots.finish().await;
            tracing::debug!(event = "snapshots_finished", "final snapshot finished");
        }

        // After a timeout, the owners are dropped with their threads.
        let _ = self.supervisor.stop_and_wait(None, Some(OWNER_STOP_TIMEOUT)).await;
        self.threads.join();
        self.exporter.stop().await;
        if let Some(admin) = self.admin {
            admin.stop().await;
        }
        tracing::debug!(event = "node_stopped", "node stopped");
    }
}

/// Logs what has become of a stopping node's records, of which other nodes have not confirmed `unconfirmed`.
fn report_handover(unconfirmed: u64, has_snapshot: bool, departure: Departure) {
    if unconfirmed == 0 {
        tracing::info!(event = "peers_handed_over", "other nodes have confirmed all peers");
    } else if !has_snapshot {
        tracing::warn!(
            event = "peers_lost",
            records = unconfirmed,
            "no other node has confirmed these peers, and node.data_dir is not set; unless another node has them, they \
             are lost until their next announce"
        );
    } else if departure == Departure::Leave {
        tracing::warn!(
            event = "peers_kept",
            records = unconfirmed,
            "no other node has confirmed these peers; they return if this node is started again with its data directory"
        );
    } else {
        tracing::info!(
            event = "peers_kept",
            records = unconfirmed,
            "no other node has confirmed these peers; they stay on disk"
        );
    }
}

/// A node runs without an admin token if the default path is unusable, as on a read-only file system.
fn load_tokens(settings: &Settings, warnings: &mut Warnings) -> Result<admin::Tokens, StartError> {
    let admin = match Token::for_node(settings, rand::random()) {
        Err(error) if settings.admin.token_file.is_none() => {
            warnings
                .add(format!("no admin token; changes and requests from untrusted hosts will be rejected: {error}"));
            None
        }
        token => token?,
    };
    Ok(admin::Tokens { admin, read: Token::for_readers(settings)? })
}

/// Binds the sockets of all serving threads, and the admin listener.
async fn bind_sockets(
    settings: &Settings,
    identity: Option<&Identity>,
    retry: &StartupRetry,
    warnings: &mut Warnings,
) -> Result<(Sockets, Option<TcpListener>), StartError> {
    let announce = &settings.announce;
    let threads = match announce.threads {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        threads => threads,
    };
    let mut inherited = InheritedSockets::take();
    let udp = [&announce.udp_listen[..], &announce.udp_proxy_listen].concat();
    if let Err(error) = inherited.close_unused(&udp, &announce.http_listen, threads).await {
        warnings
            .add(format!("cannot remove old sockets from the service manager; stop and start the service: {error}"));
    }
    let bound = retry.attempt(async || {
        let mut sockets = Sockets::bind(announce, threads, inherited.try_clone()?)?;
        if identity.is_some() {
            sockets.enable_timestamps()?;
        }
        if let Some(path) = &announce.http_socket {
            sockets.bind_unix(path)?;
        }
        if let Some(addr) = settings.private.mtls_listen {
            sockets.bind_mtls(addr)?;
        }
        let admin_listener = settings.admin.listen.map(sockets::bind_admin).transpose()?;
        if let Some(identity) = identity {
            sockets::check_cluster(identity.gossip, identity.link)?;
        }
        Ok((sockets, admin_listener))
    });
    let (mut sockets, admin_listener) = bound.await?;
    sockets.addrs.admin = admin_listener.as_ref().map(TcpListener::local_addr).transpose()?;
    tracing::debug!(event = "sockets_bound", addrs = ?sockets.addrs, threads = sockets.per_thread.len(), "sockets bound");
    sockets.log_missing_families();
    if let Err(error) = inherited::store(&sockets.descriptors()) {
        warnings.add(format!("cannot store sockets with the service manager, so a restart will close them: {error}"));
    }
    Ok((sockets, admin_listener))
}

/// Lets the statistics page and other nodes report on this one.
fn attach_reports(context: &Arc<admin::Context>, cluster: Option<&Cluster>) {
    if context.settings.announce.public_stats {
        context.http.statistics.get_or_init(|| Box::new(crate::stats::statistics(context)));
    }
    if let Some(cluster) = cluster {
        cluster.services().register(admin::ReportService::new(context));
    }
}

async fn start_owners(
    core: &Core,
    threads: &Threads,
    restarts: &OwnerRestarts,
    workers: &Workers,
) -> Result<ActorRef<SupervisorMessage>, StartError> {
    let owner_threads: Vec<OwnerThread> = threads.owner_threads().collect();
    let supervisor = core.start_owners(owner_threads, OWNERS_PER_THREAD, rand::random(), restarts.callback()).await?;
    let actor = supervisor.clone();
    workers.monitor("owner-supervisor", async move { actor.wait(None).await });
    tracing::debug!(event = "owners_started", owners = core.router.owners().load().len(), "owners started");
    Ok(supervisor)
}

/// Returns `None` unless `announce.webtorrent` is set.
fn start_webtorrent(
    settings: &Settings,
    core: &Core,
    access: Arc<Access>,
    threads: &Threads,
) -> Option<Arc<WebTorrent>> {
    if !settings.announce.webtorrent {
        return None;
    }
    let me = settings.node.id.as_str().into();
    let outcomes = core.common.outcomes.clone();
    let parts = tidings_webtorrent::Parts { me, router: core.router.clone(), access, outcomes, random: rand::random };
    // The first serving thread is active under any load.
    let thread = threads.owner_threads().next()?;
    let _runtime = thread.runtime.enter();
    Some(Arc::new(WebTorrent::start(settings, parts, core.workers.group())))
}

fn open_tables(site: &Site, settings: &Settings, access: &Arc<Access>, core: &Core) -> Result<Tables, StartError> {
    let clock = &core.common.clock;
    let metadata = match site.volume.clone() {
        Some(volume) => Metadata::on_volume(volume, clock.clone(), rand::random()),
        None => Metadata::new(None, clock.clone(), rand::random()),
    };
    Ok(Tables::open_in(metadata, access, clock, settings.private.enabled)?)
}

/// Returns `None` for a standalone node.
async fn start_cluster(
    settings: &Settings,
    core: &Core,
    identity: Option<Identity>,
    keys: Option<(Keys, KeyDir)>,
    restarts: &OwnerRestarts,
) -> Result<Option<Cluster>, StartError> {
    let Some((identity, routes)) = identity.zip(core.routes.clone()) else { return Ok(None) };
    let cluster = Cluster::start(settings, core, ClusterParts::new(settings, identity, keys, routes, core)).await?;
    restarts.set_manager(cluster.manager().clone());
    Ok(Some(cluster))
}

async fn wait_until_joined(
    settings: &Settings,
    cluster: &Cluster,
    site: &Site,
    tables: &Tables,
    private: Option<&Private>,
) -> Result<(), StartError> {
    match cluster.wait_until_joined().await {
        Err(ClusterError::Refused(conflict)) if site.may_yield(&conflict, tables) => {}
        result => result?,
    }
    // Not earlier, so that a node that is refused stores nothing.
    cluster.attach_roster(tables, settings);
    if let Some(metadata) = private.and_then(|private| private.metadata.as_ref()) {
        // Passkeys may have been added or revoked while this node was down.
        cluster.wait_for_tables(metadata).await;
    }
    tracing::debug!(event = "cluster_built", "cluster components started");
    Ok(())
}

/// Starts the snapshot thread and waits for the restore. Returns `None` without a data directory.
async fn restore_snapshots(
    settings: &Settings,
    dir: Option<DataDir>,
    core: &Core,
    restarts: &OwnerRestarts,
    workers: &Workers,
) -> Result<Option<Snapshots>, StartError> {
    let Some(dir) = dir else { return Ok(None) };
    let config = snapshot::SnapshotConfig {
        interval: settings.node.snapshot_interval,
        emergency: core.common.emergency.clone(),
        key: settings.node.snapshot_key_file.as_deref().map(secret::snapshot_key).transpose()?,
    };
    let owners = core.router.owners().clone();
    let clock = core.common.clock.clone();
    let mut snapshots = Snapshots::start(config, dir, owners, clock, restarts.refill.clone())?;
    workers.monitor("snapshots", snapshots.exited());
    snapshots.restored().await;
    tracing::debug!(event = "snapshots_restored", "snapshots restored");
    Ok(Some(snapshots))
}
