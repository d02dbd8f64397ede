//! The task that supervises gossip and refreshes the member list.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chitchat::ChitchatHandle;
use chitchat::transport::Transport;
use tidings_common::clock::{Clock, Uptime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::gossiper::{DeadNodes, Gossiper, Heartbeats, facts_digests, start, without_lists};
use super::{MembershipConfig, Seed, SharedMembership, seeds};
use crate::membership::conflict::Conflict;
use crate::membership::events::diff;
use crate::membership::member::Members;
use crate::membership::pause_guard::PauseGuard;
use crate::membership::revocations;
use crate::membership::view::View;

/// [`MAX_RESTARTS`] failures within this window switch to the longer restart delay.
const RESTART_WINDOW: Duration = Duration::from_secs(60);
const MAX_RESTARTS: usize = 5;
const RESTART_DELAY: Duration = Duration::from_millis(500);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(5);
/// Failure detection is suspended for this long after a restart, while known nodes are rediscovered.
const RESTART_HOLD: Duration = Duration::from_secs(5);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without any other node after which the seeds of former members are tried too.
const LONG_ALONE: Duration = Duration::from_secs(10);

pub(super) struct Worker {
    config: MembershipConfig,
    transport: Arc<dyn Transport>,
    clock: Arc<dyn Clock>,
    shared: Arc<SharedMembership>,
    members: watch::Sender<Arc<Members>>,
    conflict: watch::Sender<Option<Conflict>>,
    view: View,
    heartbeats: Heartbeats,
    dead_nodes: DeadNodes,
    guard: PauseGuard,
    /// The origin of the times of `guard`, `view` and `restarts`, which follow tokio's clock rather than the node's.
    started: Instant,
    generation: u64,
    /// Times of the restarts within [`RESTART_WINDOW`].
    restarts: VecDeque<Uptime>,
    /// The gossip addresses of the nodes that were alive at the last refresh.
    live_addrs: Vec<SocketAddr>,
    /// When there last were any.
    accompanied_at: Instant,
    /// Ticks since the start, which pace the gossip with seeds and dead nodes.
    ticks: usize,
}

impl Worker {
    pub(super) fn new(
        config: MembershipConfig,
        transport: Arc<dyn Transport>,
        clock: Arc<dyn Clock>,
        shared: Arc<SharedMembership>,
        members: watch::Sender<Arc<Members>>,
        conflict: watch::Sender<Option<Conflict>>,
    ) -> Self {
        Self {
            view: View::new(config.me.clone(), config.advertise),
            heartbeats: Heartbeats::default(),
            dead_nodes: DeadNodes::new(config.me.id.clone()),
            guard: PauseGuard::new(period(&config), Uptime::ZERO),
            started: Instant::now(),
            generation: config.me.incarnation,
            restarts: VecDeque::new(),
            live_addrs: Vec::new(),
            accompanied_at: Instant::now(),
            ticks: 0,
            config,
            transport,
            clock,
            shared,
            members,
            conflict,
        }
    }

    pub(super) async fn run(mut self, mut gossip: Gossiper, stop: CancellationToken) {
        let mut lookups = seeds::spawn_lookups(&self.config, &self.shared);
        while self.watch(&mut gossip, &stop).await {
            // Release the socket before binding it again.
            gossip.handle.abort();
            if let Some(addr) = self.new_addr() {
                self.config.advertise = addr;
                self.view.set_gossip(addr);
                // Which seeds are this node itself depends on the address.
                lookups.shutdown().await;
                *self.shared.seeds.lock() =
                    self.config.seeds.iter().map(|name| Seed::new(name, &self.config)).collect();
                lookups = seeds::spawn_lookups(&self.config, &self.shared);
            }
            gossip = tokio::select! {
                () = stop.cancelled() => return,
                fresh = self.restart() => fresh,
            };
        }
        // A task that does not stop in time ends with the runtime.
        let _ = timeout(STOP_TIMEOUT, gossip.handle.shutdown()).await;
    }

    /// Returns the gossip address to advertise, if it has changed. It is part of chitchat's ID for this node.
    fn new_addr(&self) -> Option<SocketAddr> {
        Some(self.shared.own.lock().gossip).filter(|addr| *addr != self.config.advertise)
    }

    /// Keeps the member list up to date. Returns true if gossip must be restarted, and false on cancellation.
    async fn watch(&mut self, gossip: &mut Gossiper, stop: &CancellationToken) -> bool {
        let mut live = gossip.handle.chitchat().lock().await.live_nodes_watcher();
        let mut next_tick = Instant::now();
        let ended = gossip.handle.termination_watcher();
        tokio::pin!(ended);
        loop {
            let ticked = tokio::select! {
                () = stop.cancelled() => return false,
                ended = &mut ended => {
                    let reason = ended.err().map_or_else(|| "task exited".into(), |error| error.to_string());
                    tracing::error!("gossip failed and will be restarted: {reason}");
                    return true;
                }
                () = sleep_until(next_tick) => true,
                // Do not wait for the next tick.
                Ok(()) = live.changed() => false,
                () = self.shared.changed.notified() => false,
            };
            if self.new_addr().is_some() {
                return true;
            }
            if ticked {
                next_tick = Instant::now() + self.clock.until_tick(period(&self.config));
                self.gossip_with_absent(&gossip.handle);
            }
            if !self.refresh(gossip).await {
                tracing::error!(
                    event = "own_state_forged",
                    "this node's gossip state was modified by another node; restarting gossip. If this recurs, rotate \
                     the gossip key (tidings cluster keys rotate DIR gossip)"
                );
                return true;
            }
        }
    }

    /// Contacts the dead nodes in turn, and the seeds that are not live members.
    ///
    /// A node that is alone contacts all seeds at once, to find its cluster before it starts serving. Otherwise it takes them
    /// in turn, so that groups that formed separately merge. A whole group contacts about one seed per tick.
    fn gossip_with_absent(&mut self, handle: &ChitchatHandle) {
        self.ticks = self.ticks.wrapping_add(1);
        let live = self.live_addrs.len() + 1;
        if live > 1 {
            self.accompanied_at = Instant::now();
        }
        self.shared.is_long_alone.store(self.accompanied_at.elapsed() >= LONG_ALONE, Relaxed);
        if !self.ticks.is_multiple_of(live) {
            return;
        }
        if let Some(dead) = self.dead_nodes.address(self.ticks / live).filter(|addr| !self.live_addrs.contains(addr)) {
            // Fails only if gossip has terminated, which `watch` detects.
            let _ = handle.gossip(dead);
        }
        let mut seeds: Vec<_> = self.shared.wanted_seeds().into_iter().flat_map(|seed| seed.addrs).collect();
        seeds.extend(&self.shared.remembered.lock().members);
        seeds.extend(&*self.shared.referred.lock());
        seeds.sort_unstable();
        seeds.dedup();
        seeds.retain(|seed| !self.live_addrs.contains(seed));
        for (turn, seed) in seeds.iter().enumerate() {
            if live == 1 || turn == self.ticks / live % seeds.len() {
                let _ = handle.gossip(*seed);
            }
        }
    }

    /// Returns the time on a clock that starts with this worker.
    fn uptime(&self) -> Uptime {
        Uptime::ZERO + self.started.elapsed()
    }

    /// Publishes the local state and updates the member list. Returns false if the local state was modified remotely.
    async fn refresh(&mut self, gossip: &mut Gossiper) -> bool {
        let now = self.uptime();
        if let Some(late) = self.guard.wake(now) {
            tracing::warn!(
                event = "pause_detected",
                ?late,
                "this node was paused; temporarily suspending failure detection"
            );
        }
        let own = self.shared.own.lock().clone();
        let chitchat = gossip.handle.chitchat();
        let mut chitchat = chitchat.lock().await;
        if !gossip.write(&mut chitchat, &own) {
            return false;
        }
        if gossip.read_changes(&chitchat) {
            *self.shared.facts_digests.lock() = facts_digests(&chitchat);
            *self.shared.without_lists.lock() = without_lists(&chitchat);
            let lists = revocations::collect(&chitchat);
            let revoked = lists.values().flatten().cloned().collect();
            *self.shared.revocation_lists.lock() = lists;
            self.shared.revoked.send_if_modified(|before| {
                let changed = *before != revoked;
                *before = revoked;
                changed
            });
        }
        drop(chitchat);
        let mut observed = gossip.observed.clone();
        self.heartbeats.update(&mut observed, self.config.gossip_interval, now);
        self.dead_nodes.update(&mut observed, now);
        self.live_addrs = observed.iter().filter(|node| node.alive).map(|node| node.start.gossip).collect();
        let before = self.members.borrow().clone();
        let hold = self.guard.holds(now);
        if !hold {
            self.view.set_clocks(self.config.clocks.readings(self.clock.uptime()));
        }
        let (members, conflict) = self.view.update(&observed, &own.advertised, &before, hold, now);

        let live = members.0.iter().filter(|member| member.alive).count();
        {
            let mut status = self.shared.status.lock();
            status.live = live;
            status.observed = observed.len();
            status.dead = members.0.len() - live;
            status.pauses = self.guard.pauses();
            status.ignored = self.view.ignored();
        }
        for event in diff(&before, &members) {
            event.log();
        }
        let is_member = |id: &str| members.0.iter().any(|member| member.alive && member.id.as_str() == id);
        let live_members = observed.iter().filter(|node| node.alive && is_member(&node.start.id));
        let member_addrs = live_members.map(|node| node.start.gossip).collect();
        if *before != members {
            self.members.send_replace(Arc::new(members));
        }
        *self.shared.member_addrs.lock() = member_addrs;
        self.publish_conflict(conflict);
        true
    }

    fn publish_conflict(&self, conflict: Option<Conflict>) {
        self.conflict.send_if_modified(|current| {
            let changed = *current != conflict;
            if let Some(conflict) = &conflict
                && !current.as_ref().is_some_and(|current| current.has_same_cause(conflict))
            {
                tracing::error!(event = "conflict_detected", "{conflict}");
            }
            *current = conflict;
            changed
        });
    }

    /// Restarts gossip, retrying until it succeeds. Meanwhile announces continue between the last known members.
    async fn restart(&mut self) -> Gossiper {
        loop {
            let now = self.uptime();
            self.restarts.retain(|at| now.duration_since(*at) < RESTART_WINDOW);
            let pause = if self.restarts.len() < MAX_RESTARTS {
                RESTART_DELAY
            } else {
                self.publish_conflict(Some(Conflict::Gossip { restarts: self.restarts.len() }));
                self.restarts.pop_front();
                MAX_RESTART_DELAY
            };
            self.restarts.push_back(now);
            self.shared.status.lock().gossip_restarts += 1;
            sleep(pause).await;
            match self.start().await {
                Ok(gossip) => return gossip,
                Err(error) => tracing::error!("cannot restart gossip: {error:#}"),
            }
        }
    }

    async fn start(&mut self) -> anyhow::Result<Gossiper> {
        // Other nodes ignore a generation that is not newer. The incarnation stays the same.
        self.generation = (self.generation + 1).max(self.clock.now().wall_millis);
        let own = self.shared.own.lock().to_keys();
        let gossip = start(&self.config, self.generation, &self.live_addrs, own, &*self.transport).await?;
        let now = self.uptime();
        // The time that the restart took is not a pause.
        self.guard.restart(now);
        self.guard.hold(now, RESTART_HOLD);
        tracing::debug!(event = "gossip_restarted", generation = self.generation, "gossip restarted");
        Ok(gossip)
    }
}

/// Refresh interval of the member list.
fn period(config: &MembershipConfig) -> Duration {
    (config.gossip_interval / 2).max(Duration::from_millis(10))
}
