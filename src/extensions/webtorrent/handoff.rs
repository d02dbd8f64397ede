//! Moves this node's WebRTC peers from one owner of a partition to the next.
//!
//! WebRTC swarms are not replicated. Each node registers the peers on its own sockets with the node that it takes for
//! the owner, under a lease that it keeps renewing. A new owner therefore starts empty, and fills up as the nodes notice
//! the change, each at its own time. An announce that arrives too early finds nobody to pass its offers to, and its
//! client makes no more offers for minutes.
//!
//! An owner is *settled* once it can be assumed to know the peers of all nodes, which is [`SETTLE_TIME`] after this node
//! has chosen it. Announces wait until at least one owner in use is settled. Suppose that a partition moves from A to B:
//!
//! | What has happened | Owners in use | Announces wait |
//! |---|---|---|
//! | B has joined, and A still works | B, and A for the [`OVERLAP`] | No, because A is settled |
//! | A has failed | B | Until B is settled |
//! | A was unreachable, and is chosen again within the overlap | A, and B for a new overlap | No, because A has kept the other nodes' peers |
//!
//! This module only keeps that state. The registry chooses the owners, takes the leases and sends the announces.

use std::time::Duration;

use tidings_common::clock::Uptime;

use crate::owner::SETTLE_TIME;

/// Time for which a former owner that still works is used beside the new one. Nodes learn of such a move by gossip,
/// which is slower than noticing a failure.
const OVERLAP: Duration = Duration::from_secs(20);
/// A longer time between two updates means that this node was paused, and that the others have chosen new owners.
const MAX_UPDATE_GAP: Duration = Duration::from_secs(2);

/// The current and the former owner of one partition, as this node sees them.
///
/// `O` identifies an owner, and `L` is this node's lease there. All times are uptimes.
pub(super) struct OwnerHandoff<O, L> {
    current: Registration<O, L>,
    /// Kept for the [`OVERLAP`], even while it is unreachable, in case it returns.
    former: Option<Former<O, L>>,
    /// `None` until this node has first chosen an owner.
    updated_at: Option<Uptime>,
}

/// The registration of this node's peers with one owner.
pub(super) struct Registration<O, L> {
    pub(super) owner: O,
    /// `None` if this node has no peers in the partition, or has yet to send them to this owner.
    pub(super) lease: Option<L>,
    /// When the owner is settled. `None` if the other nodes may never have registered with it: it was replaced too
    /// soon, or this node used it only while it could not reach the real owner.
    settled_at: Option<Uptime>,
}

/// An owner that has been replaced.
struct Former<O, L> {
    registration: Registration<O, L>,
    replaced_at: Uptime,
    /// Whether it could be called at the last update.
    is_usable: bool,
}

impl<O: PartialEq, L> OwnerHandoff<O, L> {
    /// Creates the state of a partition. `owner` is a placeholder until the first [`Self::update`].
    pub(super) fn new(owner: O) -> Self {
        Self { current: Registration { owner, lease: None, settled_at: None }, former: None, updated_at: None }
    }

    pub(super) fn current(&self) -> &Registration<O, L> {
        &self.current
    }

    /// Returns the former owner, if it is still in use.
    fn former(&self) -> Option<&Registration<O, L>> {
        self.former.as_ref().filter(|former| former.is_usable).map(|former| &former.registration)
    }

    /// Returns the registrations with the owners in use, the current one first.
    pub(super) fn registrations(&self) -> impl Iterator<Item = &Registration<O, L>> {
        std::iter::once(&self.current).chain(self.former())
    }

    /// Returns the registrations with the owners in use, so that their leases can be replaced.
    pub(super) fn registrations_mut(&mut self) -> impl Iterator<Item = &mut Registration<O, L>> {
        let former = self.former.as_mut().filter(|former| former.is_usable).map(|former| &mut former.registration);
        std::iter::once(&mut self.current).chain(former)
    }

    /// Returns how long an announce must wait until one of the owners in use is settled.
    pub(super) fn time_to_settle(&self, now: Uptime) -> Duration {
        let earliest = self.registrations().filter_map(|registration| registration.settled_at).min();
        earliest.map_or(SETTLE_TIME, |settled_at| settled_at.duration_since(now))
    }

    /// Records the owner that this node has just chosen, which is usually the same as before. `is_usable` tells whether
    /// an owner can still be called. Call this at least once a second, since a gap is taken for a pause of the process.
    pub(super) fn update(&mut self, owner: O, is_usable: impl Fn(&O) -> bool, now: Uptime) {
        match self.updated_at.replace(now) {
            None => {
                self.current.owner = owner;
                self.current.settled_at = Some(now + SETTLE_TIME);
                return;
            }
            Some(updated_at) if now > updated_at + MAX_UPDATE_GAP => {
                self.current.settled_at = Some(now + SETTLE_TIME);
                self.former = None;
            }
            Some(_) => {}
        }
        if self.former.as_ref().is_some_and(|former| now >= former.replaced_at + OVERLAP) {
            self.former = None;
        }
        if owner == self.current.owner {
            // Equal owners are the same node, but the link to it may be a new one.
            self.current.owner = owner;
        } else {
            self.change_owner(owner, &is_usable, now);
        }
        if let Some(former) = &mut self.former {
            former.is_usable = is_usable(&former.registration.owner);
            if !former.is_usable {
                // It misses changes from now on, so it must be sent all peers again if it returns.
                former.registration.lease = None;
            }
        }
    }

    /// Makes `owner` the current owner, and decides which of the earlier ones stays in use beside it.
    fn change_owner(&mut self, owner: O, is_usable: impl Fn(&O) -> bool, now: Uptime) {
        let mut next = Registration { owner, lease: None, settled_at: Some(now + SETTLE_TIME) };
        // A former owner that returns is as settled as it was. If it was unreachable, perhaps only this node had lost it,
        // and the other nodes never registered with its substitute.
        if let Some(returned) = self.former.take_if(|former| former.registration.owner == next.owner) {
            next.lease = returned.registration.lease;
            next.settled_at = returned.registration.settled_at.or(next.settled_at);
            if !returned.is_usable {
                self.current.settled_at = None;
            }
        }
        let mut replaced = std::mem::replace(&mut self.current, next);
        if replaced.settled_at.is_some_and(|settled_at| settled_at > now) {
            replaced.settled_at = None;
        }
        // Only one former owner is kept. After quick moves from A to B to C, that is A, because the slowest nodes are
        // still registered there. If the second move comes late in the overlap, it is B.
        let is_worth_keeping = |earlier: &Former<O, L>| {
            now < earlier.replaced_at + OVERLAP / 2
                && earlier.registration.settled_at.is_some()
                && is_usable(&earlier.registration.owner)
        };
        if !self.former.as_ref().is_some_and(is_worth_keeping) {
            self.former = Some(Former { registration: replaced, replaced_at: now, is_usable: true });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(500);

    /// A node that updates its choice at each [`STEP`]. Owners are letters.
    struct Node {
        owners: OwnerHandoff<char, ()>,
        now: Uptime,
    }

    impl Node {
        fn new() -> Self {
            Self { owners: OwnerHandoff::new('-'), now: Uptime::ZERO }
        }

        fn settled_with(owner: char) -> Self {
            let mut node = Self::new();
            node.choose(owner, "", 10);
            node
        }

        /// Returns the owners in use after `steps` updates, and the milliseconds that an announce would wait.
        fn choose(&mut self, owner: char, unreachable: &str, steps: usize) -> (String, u128) {
            for _ in 0..steps {
                self.now += STEP;
                self.owners.update(owner, |owner| !unreachable.contains(*owner), self.now);
            }
            let owners = self.owners.registrations().map(|registration| registration.owner).collect();
            (owners, self.owners.time_to_settle(self.now).as_millis())
        }
    }

    #[test]
    fn announces_wait_for_the_successor_of_a_failed_owner() {
        let mut node = Node::settled_with('A');
        assert_eq!(node.choose('B', "A", 1), ("B".into(), 2500));
        assert_eq!(node.choose('B', "A", 5), ("B".into(), 0));
        assert_eq!(node.choose('C', "AB", 1), ("C".into(), 2500));
    }

    #[test]
    fn working_owner_is_used_beside_its_successors_for_a_while() {
        let mut node = Node::settled_with('A');
        assert_eq!(node.choose('B', "", 1), ("BA".into(), 0));
        assert_eq!(node.choose('C', "", 39), ("CA".into(), 0));
        assert_eq!(node.choose('C', "", 1), ("C".into(), 0));
    }

    #[test]
    fn second_move_late_in_an_overlap_gets_one_of_its_own() {
        let mut node = Node::settled_with('A');
        node.choose('B', "", 38);
        assert_eq!(node.choose('C', "", 40), ("CB".into(), 0));
    }

    #[test]
    fn announces_wait_if_the_former_owner_fails_early_in_a_move() {
        let mut node = Node::settled_with('A');
        node.choose('B', "", 1);
        assert_eq!(node.choose('B', "A", 1), ("B".into(), 2000));
    }

    #[test]
    fn owner_that_was_lost_for_a_moment_needs_no_wait() {
        for steps in [1, 4, 6, 30] {
            let mut node = Node::settled_with('A');
            node.choose('B', "A", steps);
            assert_eq!(node.choose('A', "", 10), ("AB".into(), 0));
            // The other nodes may never have used B.
            assert_eq!(node.choose('B', "A", 1), ("B".into(), 2500), "after {steps} steps");
        }
    }

    #[test]
    fn joining_node_keeps_asking_the_owner_that_it_replaces() {
        let mut node = Node::new();
        assert_eq!(node.choose('J', "", 1), ("J".into(), 2500));
        node.choose('A', "", 1);
        assert_eq!(node.choose('J', "", 1), ("JA".into(), 2500));
    }

    #[test]
    fn announces_wait_after_a_pause_of_this_node() {
        let mut node = Node::settled_with('A');
        node.now += Duration::from_secs(5);
        assert_eq!(node.choose('A', "", 1), ("A".into(), 2500));
    }

    #[test]
    fn pause_of_this_node_ends_an_overlap() {
        let mut node = Node::settled_with('A');
        assert_eq!(node.choose('B', "", 1), ("BA".into(), 0));
        node.now += Duration::from_secs(5);
        assert_eq!(node.choose('B', "", 1), ("B".into(), 2500));
    }

    #[test]
    fn lease_survives_a_return_only_if_its_owner_has_missed_nothing() {
        for (unreachable, lease) in [("", Some(())), ("A", None)] {
            let mut node = Node::settled_with('A');
            node.owners.current.lease = Some(());
            node.choose('B', unreachable, 1);
            node.choose('A', "", 1);
            assert_eq!(node.owners.current().lease, lease);
        }
    }
}
