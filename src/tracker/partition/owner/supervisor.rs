//! Starts owners and restarts them on failure.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::runtime::Handle;

use super::actor::{Owner, OwnerArguments, OwnerContext};
use super::handle::{OwnerHandle, OwnerIndex, OwnerStatus, Owners};
use super::message::OwnerMessage;
use crate::net::outbox::Outbox;

/// Delay before restarting a failed owner, so that a crash loop does not saturate a core.
const RESTART_DELAY: Duration = Duration::from_millis(20);

/// Delay before retrying a failed start.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A thread that runs owners.
#[derive(Clone)]
pub struct OwnerThread {
    pub runtime: Handle,
    pub outbox: Arc<Outbox>,
}

/// Callback that restores the data of an owner after it has restarted.
pub(crate) type Refill = Arc<dyn Fn(OwnerIndex) + Send + Sync>;

/// Startup arguments of the [`Supervisor`].
pub struct SupervisorArguments {
    /// Shared by all owners.
    pub common: Arc<OwnerContext>,
    /// Registry to which started owners are added.
    pub owners: Arc<Owners>,
    /// The thread of each owner, by owner index.
    pub threads: Vec<OwnerThread>,
    /// Maximum requests in flight per owner.
    pub in_flight: usize,
    /// Seed for peer selection.
    pub seed: u64,
    /// Called after each owner restart.
    pub refill: Refill,
}

/// The actor that supervises all owners of the node.
pub struct Supervisor;

/// Supervisor message that starts the owner with this index.
pub struct StartOwner(OwnerIndex);

impl Actor for Supervisor {
    type Msg = StartOwner;
    type State = SupervisorArguments;
    type Arguments = SupervisorArguments;

    async fn pre_start(
        &self,
        myself: ActorRef<StartOwner>,
        mut arguments: SupervisorArguments,
    ) -> Result<SupervisorArguments, ActorProcessingErr> {
        for at in 0..arguments.threads.len() {
            arguments.start(OwnerIndex(at), &myself).await?;
        }
        Ok(arguments)
    }

    async fn handle(
        &self,
        myself: ActorRef<StartOwner>,
        StartOwner(number): StartOwner,
        state: &mut SupervisorArguments,
    ) -> Result<(), ActorProcessingErr> {
        if let Err(error) = state.start(number, &myself).await {
            // The other owners keep running, and still need their supervisor.
            tracing::error!(event = "owner_start_failed", owner = number.0, %error, "cannot start owner; retrying");
            myself.send_after(RETRY_DELAY, move || StartOwner(number));
            return Ok(());
        }
        state.owners.restarts.fetch_add(1, Relaxed);
        (state.refill)(number);
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<StartOwner>,
        event: SupervisionEvent,
        state: &mut SupervisorArguments,
    ) -> Result<(), ActorProcessingErr> {
        let SupervisionEvent::ActorFailed(cell, error) = event else { return Ok(()) };
        let owners = state.owners.load();
        let failed = owners.iter().enumerate().find(|(_, handle)| handle.actor().get_id() == cell.get_id());
        if let Some((at, handle)) = failed {
            let requests = handle.status().in_flight.load(Relaxed);
            tracing::error!(event = "owner_failed", owner = at, requests, %error, "partition owner failed; restarting");
            myself.send_after(RESTART_DELAY, move || StartOwner(OwnerIndex(at)));
        }
        Ok(())
    }
}

impl SupervisorArguments {
    async fn start(&mut self, number: OwnerIndex, myself: &ActorRef<StartOwner>) -> Result<(), SpawnErr> {
        let OwnerThread { runtime, outbox } = self.threads[number.0].clone();
        let status = Arc::new(OwnerStatus::default());
        // A restarted owner must not repeat its predecessor's random sequence.
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let arguments = OwnerArguments { common: self.common.clone(), outbox, status: status.clone(), seed: self.seed };
        let supervisor = myself.get_cell();
        // Spawn on the owner's runtime, so that its messages are handled on that thread.
        let spawned = runtime.spawn(async move { Owner::spawn_linked(None, Owner, arguments, supervisor).await });
        let (actor, _): (ActorRef<OwnerMessage>, _) =
            spawned.await.map_err(|error| SpawnErr::StartupFailed(error.into()))??;
        self.owners.set(number, &OwnerHandle::new(actor, status, self.in_flight));
        Ok(())
    }
}
