//! The membership task.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::ChitchatHandle;
use chitchat::transport::Transport;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::gossiper::{Gossiper, observations, start};
use super::types::{MembershipConfig, MembershipError, SharedMembership};
use crate::membership::conflict::Conflict;
use crate::membership::events::diff;
use crate::membership::member::Members;
use crate::membership::pause_guard::PauseGuard;
use crate::membership::revocations;
use crate::membership::view::View;
use tidings_common::clock::Clock;

/// After [`MAX_RESTARTS`] failures within this time the next restarts take longer.
const RESTARTS_WITHIN: Duration = Duration::from_secs(60);
const MAX_RESTARTS: usize = 5;
/// The delay before gossip is restarted.
const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// The same after [`MAX_RESTARTS`] failures.
const LATER_PAUSE: Duration = Duration::from_secs(5);
/// After a restart, gossip needs some time to hear from all previously known nodes.
const RESTART_HOLD: Duration = Duration::from_secs(5);
/// How long gossip may take to stop.
const STOP: Duration = Duration::from_secs(2);

pub(super) struct Worker {
    config: MembershipConfig,
    transport: Arc<dyn Transport>,
    clock: Arc<dyn Clock>,
    shared: Arc<SharedMembership>,
    members: watch::Sender<Arc<Members>>,
    conflict: watch::Sender<Option<Conflict>>,
    view: View,
    guard: PauseGuard,
    started: Instant,
    generation: u64,
    /// When gossip was restarted, within the last minute.
    restarts: VecDeque<Duration>,
    /// The gossip addresses of the nodes that were alive at the last refresh.
    peers: Vec<SocketAddr>,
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
        let (view, generation) = (View::new(config.me.clone(), config.advertise), config.me.incarnation);
        let guard = PauseGuard::new(period(&config), Duration::ZERO);
        let (restarts, peers, started) = (VecDeque::new(), Vec::new(), Instant::now());
        Self { config, transport, clock, shared, members, conflict, view, guard, started, generation, restarts, peers }
    }

    /// Runs until `stop` turns true.
    pub(super) async fn run(mut self, mut gossip: Gossiper, mut stop: watch::Receiver<bool>) {
        while self.watch(&mut gossip, &mut stop).await {
            // If it still runs, its socket is in the way.
            gossip.handle.abort();
            gossip = tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                fresh = self.restart() => fresh,
            };
        }
        // A task that does not stop in time ends with the runtime.
        let _ = timeout(STOP, gossip.handle.shutdown()).await;
    }

    /// Keeps the members up to date. Returns true when gossip has to be restarted, and false when `stop` turns true.
    async fn watch(&mut self, gossip: &mut Gossiper, stop: &mut watch::Receiver<bool>) -> bool {
        let mut live = gossip.handle.chitchat().lock().await.live_nodes_watcher();
        let mut ticks = interval(period(&self.config));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let ended = gossip.handle.termination_watcher();
        tokio::pin!(ended);
        loop {
            let ticked = tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return false,
                ended = &mut ended => {
                    let why = ended.err().map_or_else(|| "it ended".into(), |error| error.to_string());
                    tracing::error!("gossip failed and will be restarted: {why}");
                    return true;
                }
                _ = ticks.tick() => true,
                // Do not wait for the next tick.
                Ok(()) = live.changed() => false,
                () = self.shared.changed.notified() => false,
            };
            if ticked && self.peers.is_empty() {
                self.gossip_with_seeds(&gossip.handle).await;
            }
            if !self.refresh(gossip).await {
                tracing::error!(
                    event = "own_state_forged",
                    "another node has changed what this one advertises, so gossip will be restarted: if this repeats, \
                     replace the gossip key (tidings keys rotate DIR gossip)"
                );
                return true;
            }
        }
    }

    /// Gossips with all seeds while no other node is known to live. By itself chitchat picks one seed at a time, so that
    /// a node with more dead seeds than living ones may take long to find its cluster, or begin to serve before that.
    async fn gossip_with_seeds(&self, handle: &ChitchatHandle) {
        let seeds = handle.chitchat().lock().await.seed_nodes();
        for seed in seeds {
            if seed != self.config.advertise {
                // This fails only when gossip has ended, which is noticed elsewhere.
                let _ = handle.gossip(seed);
            }
        }
    }

    /// Passes on what this node advertises, and updates the members. Returns false if another node has changed the former.
    async fn refresh(&mut self, gossip: &mut Gossiper) -> bool {
        let now = self.started.elapsed();
        if let Some(late) = self.guard.wake(now) {
            tracing::warn!(
                event = "pause_detected",
                ?late,
                "this node was paused; no node is marked down until heartbeats had time to arrive"
            );
        }
        let (own, keys) = {
            let own = self.shared.own.lock();
            (own.advertised.clone(), own.to_keys())
        };
        let (heard, revoked) = {
            let chitchat = gossip.handle.chitchat();
            let mut chitchat = chitchat.lock().await;
            if !gossip.write(&mut chitchat, keys) {
                return false;
            }
            (observations(&chitchat), revocations::heard(&chitchat))
        };
        self.shared.revoked.send_if_modified(|before| {
            let changed = *before != revoked;
            *before = revoked;
            changed
        });
        self.peers = heard.iter().filter(|heard| heard.alive).map(|heard| heard.start.gossip).collect();
        let before = self.members.borrow().clone();
        let hold = self.guard.holds(now);
        if !hold {
            self.view.set_clocks(self.config.clocks.readings(self.clock.uptime()));
        }
        let (members, conflict) = self.view.update(&heard, &own, &before, hold, now);

        let live = members.0.iter().filter(|member| member.alive).count();
        {
            let mut status = self.shared.status.lock();
            status.live = live;
            status.heard = heard.len();
            status.dead = members.0.len() - live;
            status.pauses = self.guard.pauses();
            status.ignored = self.view.ignored();
            status.last_update = self.clock.uptime();
        }
        for event in diff(&before, &members) {
            event.log();
        }
        if *before != members {
            self.members.send_replace(Arc::new(members));
        }
        self.publish_conflict(conflict);
        true
    }

    fn publish_conflict(&self, conflict: Option<Conflict>) {
        self.conflict.send_if_modified(|current| {
            let changed = *current != conflict;
            if let Some(conflict) = &conflict
                && !current.as_ref().is_some_and(|current| current.is_about_the_same(conflict))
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
            let now = self.started.elapsed();
            self.restarts.retain(|at| now - *at < RESTARTS_WITHIN);
            let pause = if self.restarts.len() < MAX_RESTARTS {
                RESTART_PAUSE
            } else {
                self.publish_conflict(Some(Conflict::Gossip { restarts: self.restarts.len() }));
                self.restarts.pop_front();
                LATER_PAUSE
            };
            self.restarts.push_back(now);
            self.shared.status.lock().gossip_restarts += 1;
            sleep(pause).await;
            match self.start().await {
                Ok(gossip) => return gossip,
                Err(error) => tracing::error!("gossip did not restart: {error}"),
            }
        }
    }

    async fn start(&mut self) -> Result<Gossiper, MembershipError> {
        // Other nodes ignore a start whose generation is not newer. The incarnation stays the same.
        self.generation = (self.generation + 1).max(self.clock.now().wall_millis);
        let own = self.shared.own.lock().to_keys();
        let gossip = start(&self.config, self.generation, &self.peers, own, &*self.transport).await?;
        let now = self.started.elapsed();
        // The time that the restart took is not a pause.
        self.guard.restart(now);
        self.guard.hold(now, RESTART_HOLD);
        tracing::debug!(event = "gossip_restarted", generation = self.generation, "gossip restarted");
        Ok(gossip)
    }
}

/// How often the members are refreshed.
fn period(config: &MembershipConfig) -> Duration {
    (config.gossip_interval / 2).max(Duration::from_millis(10))
}
