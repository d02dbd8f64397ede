//! An operator's changes of the stored settings, on both sides of a cut and around restarts.

use rand::RngExt;
use tidings_cluster::membership::Closure;
use tidings_config::Key;
use tidings_protocol::InfoHash;
use tidings_tracker::metadata::testing::audit;

use super::UNTIL_ENDED;
use super::public::{OUTAGE, Operator, Outcome, PATIENCE};
use crate::sim::plan::{Event, LONGEST_TTL, TTL, Tracker};

/// In the end, all nodes have the same valid settings.
pub const SAME_SETTINGS: &str = "same settings";
/// A node that has learnt of a closure serves no unlisted torrent until somebody opens the cluster.
pub const STAYS_CLOSED: &str = "stays closed";

/// The longest interval that [`LONGEST_TTL`] suits, and [`TTL`] does not.
const LONG_INTERVAL: u16 = 102;

impl Operator<'_> {
    pub(super) fn set(&mut self, node: usize, changes: &str) {
        self.world.trace(format!("n{node} sets {changes}"));
        let change = |text: &str| text.split_once('=').map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
        let changes = changes.split(' ').filter_map(change).collect();
        self.process(node).member.tables.settings.change(&changes, audit()).expect("they are valid");
    }

    /// Has two nodes that cannot reach each other make changes that do not fit together.
    pub(super) fn change_settings(&mut self, node: usize, other: usize) -> Outcome {
        self.world.has_longest_ttl.store(true, std::sync::atomic::Ordering::Relaxed);
        self.set(node, &format!("announce.interval=60s announce.peer_ttl={TTL}s"));
        self.check_settings()?;
        self.simulation.apply(Event::Isolate { node, time: UNTIL_ENDED });
        self.set(node, &format!("announce.interval={LONG_INTERVAL}s announce.peer_ttl={LONGEST_TTL}s acl.mode=allow"));
        self.closed_nodes = Some([node].into());
        let delay = OUTAGE.mul_f64(self.random.random_range(0.0..0.5));
        self.run_for(delay);
        let mode = if self.world.plan.tracker == Tracker::Open { "off" } else { "allow" };
        self.set(other, &format!("announce.peer_ttl={TTL}s acl.mode={mode}"));
        self.simulation.heal();
        self.wait_until_ready()?;
        self.check_settings()?;
        let are_closed = self.closed_nodes.as_ref().is_some_and(|closed| closed.len() == self.nodes.len());
        self.check(STAYS_CLOSED, are_closed, "an opening has lifted a closure that it had not seen")?;
        let keeps_disk = self.random.random_bool(0.5);
        self.restart(other, keeps_disk, None)?;
        self.closed_nodes = None;
        self.set(node, &format!("acl.mode={mode}"));
        self.check_settings()
    }

    /// Notes the nodes that have learnt of a closure, and checks those that had.
    pub(super) fn watch_closure(&mut self) {
        let Some(closed) = &mut self.closed_nodes else { return };
        for (node, running) in self.nodes.clone().filter_map(|node| Some((node, self.world.running(node)?))) {
            let lists = running.member.access.lists();
            if matches!(running.member.tables.settings.closure(), Closure::Stored | Closure::Both) {
                closed.insert(node);
            }
            if closed.contains(&node) && lists.permits(&InfoHash([9; 20])) && !lists.refuses_clients() {
                self.world.violated(STAYS_CLOSED, format!("n{node} serves an unlisted torrent"));
            }
        }
    }

    pub(super) fn check_settings(&mut self) -> Outcome {
        let current = |it: &Self, node| it.process(node).member.tables.settings.current();
        self.run_until(PATIENCE, |it| it.nodes.clone().all(|node| current(it, node).rows == current(it, 0).rows));
        let values = |node| {
            let settings = &current(self, node).settings;
            Key::storable().map(|name| settings.all.get(name)).collect::<Vec<_>>()
        };
        for node in self.nodes.clone() {
            let is_valid = current(self, node).row("announce.interval").is_none()
                || self.process(node).member.tables.settings.check(&Default::default()).is_ok();
            self.check(
                SAME_SETTINGS,
                is_valid && values(node) == values(0),
                format!("n{node} has {:?}", values(node)),
            )?;
        }
        Ok(())
    }
}
