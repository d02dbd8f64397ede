//! Refills a restarted owner from the last snapshot and from other nodes.

use std::sync::{Arc, OnceLock};

use ractor::ActorRef;
use tidings_tracker::partition::{ManagerMessage, snapshot};

use super::core::OnOwnerRestart;

#[derive(Clone, Default)]
pub(crate) struct OwnerRestarts {
    /// Restores owners from the snapshot.
    pub refill: snapshot::RefillTrigger,
    manager: Arc<OnceLock<ActorRef<ManagerMessage>>>,
}

impl OwnerRestarts {
    /// Reports later restarts to the manager, which starts after the owners.
    pub(crate) fn set_manager(&self, manager: ActorRef<ManagerMessage>) {
        // Called once per node.
        let _ = self.manager.set(manager);
    }

    pub(crate) fn callback(&self) -> OnOwnerRestart {
        let restarts = self.clone();
        Arc::new(move |owner| {
            tracing::debug!(event = "owner_restarted", owner = owner.0, "refilling restarted owner");
            let restore = restarts.refill.request();
            if let Some(manager) = restarts.manager.get() {
                // Fails only while the node is stopping.
                let _ = manager.cast(ManagerMessage::Replaced(owner, restore));
            }
        })
    }
}
