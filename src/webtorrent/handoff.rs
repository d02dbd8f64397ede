//! Which owners of a partition this node uses, and whether one of them knows the peers of all nodes.

use std::time::Duration;

use crate::partition::SETTLE_TIME;

/// Time for which a former owner that still works is used beside the new one. Nodes learn of such a move by gossip,
/// which is slower than noticing a failure.
const OVERLAP: Duration = Duration::from_secs(20);
/// A longer time between two updates means that this node was paused, and that the others have chosen new owners.
const MAX_UPDATE_GAP: Duration = Duration::from_secs(2);

/// The owners `O` of one partition, each with this node's lease `L` there. All times are uptimes.
pub(super) struct Succession<O, L> {
    current: Tenancy<O, L>,
    /// Kept for the [`OVERLAP`], even while it is unreachable, in case it returns.
    former: Option<Former<O, L>>,
    /// `None` until this node has first chosen an owner.
    updated_at: Option<Duration>,
}

/// This node's relation with one owner.
pub(super) struct Tenancy<O, L> {
    pub(super) owner: O,
    /// `None` while there are no peers.
    pub(super) lease: Option<L>,
    /// From when the owner knows the peers of all nodes; `None` if it was replaced before that, or only stood in.
    settled_at: Option<Duration>,
}

struct Former<O, L> {
    tenancy: Tenancy<O, L>,
    replaced_at: Duration,
    is_usable: bool,
}

impl<O: PartialEq, L> Succession<O, L> {
    /// `owner` stands in until the first [`Self::update`].
    pub(super) fn new(owner: O) -> Self {
        Self { current: Tenancy { owner, lease: None, settled_at: None }, former: None, updated_at: None }
    }

    pub(super) fn current(&self) -> &Tenancy<O, L> {
        &self.current
    }

    /// Returns the former owner, if it is still in use.
    fn former(&self) -> Option<&Tenancy<O, L>> {
        self.former.as_ref().filter(|former| former.is_usable).map(|former| &former.tenancy)
    }

    /// Returns the owners that are in use.
    pub(super) fn tenancies(&self) -> impl Iterator<Item = &Tenancy<O, L>> {
        std::iter::once(&self.current).chain(self.former())
    }

    /// Returns the owners that are in use, so that their leases can be replaced.
    pub(super) fn tenancies_mut(&mut self) -> impl Iterator<Item = &mut Tenancy<O, L>> {
        let former = self.former.as_mut().filter(|former| former.is_usable).map(|former| &mut former.tenancy);
        std::iter::once(&mut self.current).chain(former)
    }

    /// Returns how long it may take until an owner that is in use knows the peers of all nodes.
    pub(super) fn time_to_settle(&self, now: Duration) -> Duration {
        let earliest = self.tenancies().filter_map(|tenancy| tenancy.settled_at).min();
        earliest.map_or(SETTLE_TIME, |settled_at| settled_at.saturating_sub(now))
    }

    /// Records the owner that this node has just chosen. Call it at least once a second.
    pub(super) fn update(&mut self, owner: O, is_usable: impl Fn(&O) -> bool, now: Duration) {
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
            // Its link may be a new one.
            self.current.owner = owner;
        } else {
            self.change_owner(owner, &is_usable, now);
        }
        if let Some(former) = &mut self.former {
            former.is_usable = is_usable(&former.tenancy.owner);
            if !former.is_usable {
                // It misses the changes from now on.
                former.tenancy.lease = None;
            }
        }
    }

    /// Ends the wait for the current owner if it has replaced a demoted one. Otherwise announces would wait whenever the
    /// breaker of that one opens.
    pub(super) fn settle_after_demotion(&mut self, is_demoted: impl Fn(&O) -> bool, now: Duration) {
        if self.current.settled_at.is_some_and(|settled_at| settled_at > now)
            && self.former.as_ref().is_some_and(|former| is_demoted(&former.tenancy.owner))
        {
            self.current.settled_at = Some(now);
        }
    }

    fn change_owner(&mut self, owner: O, is_usable: impl Fn(&O) -> bool, now: Duration) {
        let mut next = Tenancy { owner, lease: None, settled_at: Some(now + SETTLE_TIME) };
        // If only this node has lost the owner, the peers of the others are still there, and never came to the stand-in.
        if let Some(returned) = self.former.take_if(|former| former.tenancy.owner == next.owner) {
            next.lease = returned.tenancy.lease;
            next.settled_at = returned.tenancy.settled_at.or(next.settled_at);
            if !returned.is_usable {
                self.current.settled_at = None;
            }
        }
        let mut replaced = std::mem::replace(&mut self.current, next);
        if replaced.settled_at.is_some_and(|settled_at| settled_at > now) {
            replaced.settled_at = None;
        }
        // Early in an overlap, the slowest nodes are still registered with the first of two earlier owners.
        let is_worth_keeping = |earlier: &Former<O, L>| {
            now < earlier.replaced_at + OVERLAP / 2
                && earlier.tenancy.settled_at.is_some()
                && is_usable(&earlier.tenancy.owner)
        };
        if !self.former.as_ref().is_some_and(is_worth_keeping) {
            self.former = Some(Former { tenancy: replaced, replaced_at: now, is_usable: true });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(500);

    /// A node that updates its choice at each [`STEP`]. Owners are letters.
    struct Node {
        owners: Succession<char, ()>,
        now: Duration,
        demoted: Option<char>,
    }

    impl Node {
        fn new() -> Self {
            Self { owners: Succession::new('-'), now: Duration::ZERO, demoted: None }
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
                self.owners.settle_after_demotion(|owner| self.demoted == Some(*owner), self.now);
            }
            let owners = self.owners.tenancies().map(|tenancy| tenancy.owner).collect();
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
    fn breaker_of_a_demoted_owner_causes_no_wait() {
        let mut node = Node::settled_with('A');
        assert_eq!(node.choose('B', "A", 1), ("B".into(), 2500));
        node.choose('A', "", 1);
        node.demoted = Some('A');
        for _ in 0..3 {
            assert_eq!(node.choose('B', "A", 1), ("B".into(), 0));
            assert_eq!(node.choose('B', "", 1), ("BA".into(), 0));
        }
        assert_eq!(node.choose('C', "AB", 1), ("C".into(), 2500), "the failure of its successor does");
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
