//! The owner: an actor that holds some partitions of the node and answers for them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::backlog::Backlog;
use super::common::Common;
use super::handle::Status;
use super::partitions::Partitions;
use super::pending_acks::PendingAcks;
use super::requests::Message;
use super::sweep::Sweep;
use crate::net::outbox::Outbox;
use crate::partition::replication::CrossRegion;
use tidings_common::clock::Now;
use tidings_common::config::Replicate;

/// What an owner is started with.
pub struct Arguments {
    /// Shared by all owners.
    pub common: Arc<Common>,
    /// The outbox of the owner's thread.
    pub outbox: Arc<Outbox>,
    pub status: Arc<Status>,
    /// Seeds the random choice of peers.
    pub seed: u64,
}

pub struct Owner;

pub struct OwnerState {
    pub(super) common: Arc<Common>,
    pub(super) outbox: Arc<Outbox>,
    status: Arc<Status>,
    pub(super) partitions: Partitions,
    pub(super) random: SmallRng,
    /// The random numbers of a batch's announces; kept for its memory.
    pub(super) randoms: Vec<u64>,
    /// The peers that are returned to an announce; kept for its memory.
    pub(super) peers: Vec<u8>,
    /// Changes gathered for other regions.
    cross_region: CrossRegion,
    backlog: Backlog,
    sweep: Sweep,
}

impl Actor for Owner {
    type Msg = Message;
    type State = OwnerState;
    type Arguments = Arguments;

    async fn pre_start(&self, _: ActorRef<Message>, arguments: Arguments) -> Result<OwnerState, ActorProcessingErr> {
        let Arguments { common, outbox, status, seed } = arguments;
        let peer_ttl = common.emergency.peer_ttl(common.clock.uptime());
        let mut partitions = Partitions::new(common.hash, common.partitions, peer_ttl, &common.quota);
        if common.replication.is_some() {
            partitions.v4.keep_all_stops();
            partitions.v6.keep_all_stops();
        }
        if common.replicate != Replicate::Full {
            partitions.v4.keep_in_region();
            partitions.v6.keep_in_region();
        }
        let sweep = Sweep::new(common.clock.uptime());
        Ok(OwnerState {
            common,
            outbox,
            status,
            partitions,
            random: SmallRng::seed_from_u64(seed),
            randoms: Vec::new(),
            peers: Vec::new(),
            cross_region: CrossRegion::default(),
            backlog: Backlog::default(),
            sweep,
        })
    }

    async fn handle(
        &self,
        _: ActorRef<Message>,
        message: Message,
        state: &mut OwnerState,
    ) -> Result<(), ActorProcessingErr> {
        let weight = message.weight();
        let now = state.common.clock.now();
        if !state.sweep.ages_are_exact(now) {
            state.forget(now);
        }
        match message {
            Message::Announces(batch) => state.answer(batch, now),
            Message::Scrape(family, keys, reply) => {
                // The client may have gone.
                let _ = reply.send(keys.iter().map(|key| state.partitions.counts(family, key)).collect());
            }
            Message::Tick => {
                state.status.tick_waits.store(false, Relaxed);
                state.tick(now);
            }
            Message::Visit(visit) => visit(&mut state.partitions, now),
        }
        state.status.in_flight.fetch_sub(weight, Relaxed);
        Ok(())
    }
}

impl OwnerState {
    /// Sends what has changed to replicas. Replies that wait for a replica leave once it has acknowledged.
    pub(super) fn flush(&mut self, now: Now, mut pending: PendingAcks) {
        if let Some(replication) = &self.common.replication {
            let on_ack = |replica| pending.on_ack(replica);
            replication.flush(&mut self.partitions.changes, &mut self.cross_region, now, on_ack);
        }
        // The replicas of these replies have gone in the meantime.
        pending.release();
    }

    /// Forgets all records, as their ages can no longer be computed. Those from before the pause have expired anyway.
    #[cold]
    fn forget(&mut self, now: Now) {
        let records = self.partitions.clear();
        self.cross_region = CrossRegion::default();
        self.sweep = Sweep::new(now.uptime);
        if records > 0 {
            tracing::warn!(
                event = "records_forgotten",
                records,
                "this node was paused for hours, and forgets its peers"
            );
        }
    }

    fn tick(&mut self, now: Now) {
        if let Some(replication) = &self.common.replication {
            self.backlog.tick(replication.is_stranded(), &mut self.partitions);
        }
        self.flush(now, PendingAcks::default());
        if let Some(replication) = &self.common.replication {
            replication.flush_cross_region(&mut self.cross_region, now);
        }
        self.partitions.set_peer_ttl(self.common.emergency.peer_ttl(now.uptime));
        self.sweep.tick(&mut self.partitions, now);
        let Partitions { v4, v6, .. } = &self.partitions;
        *self.status.totals.lock() = [v4.totals(), v6.totals()];
    }
}
