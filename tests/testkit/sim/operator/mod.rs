//! Operators, whose next step depends on what the cluster shows them, so that no plan can list it in advance.

pub mod counts;
pub mod private;
pub mod public;
pub mod settings;

use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::JoinHandle;

use super::chaos::ActiveFault;
use super::plan::Event;
use super::run::Simulation;

/// A node that reports no error has all that it can know of.
pub const GREEN_IS_RIGHT: &str = "green is right";
/// In the end, all nodes are ready and have the same data.
pub const CONVERGED: &str = "converged";
/// Name under which the nodes that have left are counted among the checks.
pub const LEAVES: &str = "leaves";

/// The duration of a fault that lasts until the operator ends it.
const UNTIL_ENDED: Duration = Duration::from_hours(24);

impl Simulation {
    fn is_down(&self, node: usize) -> bool {
        self.world.stopped.lock().contains(&node)
    }

    fn kill(&mut self, node: usize) {
        self.apply(Event::Crash { node, down: UNTIL_ENDED, silent: false });
    }

    fn start(&mut self, node: usize) {
        self.chaos.start(&mut self.sim, node);
    }

    /// Ends all cuts, and opens all firewalls. Returns whether there were any.
    fn heal(&mut self) -> bool {
        self.chaos.end_if(&mut self.sim, |_, active| !matches!(active, ActiveFault::Down(..) | ActiveFault::Clock(_)))
    }

    /// Steps until a task has ended. Returns `None` if its node has died, or if it takes more than ten seconds.
    fn join<T>(&mut self, mut task: JoinHandle<T>) -> Option<T> {
        for _ in 0..500 {
            if let Some(result) = (&mut task).now_or_never() {
                return result.ok();
            }
            self.step();
        }
        None
    }
}
