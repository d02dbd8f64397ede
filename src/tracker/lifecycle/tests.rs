use super::*;

/// A node that was started at the uptime zero.
struct Node(Lifecycle, Start, Search);

impl Node {
    fn new(policy: Policy, approach: Approach) -> Self {
        let absent_seed =
            (approach == Approach::Asks).then(|| AbsentSeed { description: "a".into(), is_resolved: true });
        let start = Start { policy, approach, was_alone: false, at: Uptime::ZERO };
        Self(Lifecycle::default(), start, Search { absent_seed, ..Search::default() })
    }

    fn at(&mut self, second: u64, lists: State) -> &Status {
        let report = Report { data: Data::Lists, state: lists, cause: String::new() };
        self.0.observe(&self.1, Uptime::from_secs(second), &self.2, &[report]);
        self.0.status()
    }

    fn first_second(mut self, lists: State, holds: fn(&Status) -> bool) -> Option<u64> {
        (0..60).find(|second| holds(self.at(*second, lists)))
    }
}

#[test]
fn total_silence_ends_by_the_policy() {
    for (policy, approach, listens, founds) in [
        (Policy::OPEN, Approach::None, 0, Some(0)),
        (Policy::OPEN, Approach::Waits, 3, Some(3)),
        (Policy::OPEN.closed(), Approach::Asks, 1, Some(10)),
        (Policy::PRIVATE, Approach::Asks, 3, None),
    ] {
        assert_eq!(Node::new(policy, approach).first_second(State::Stale, |it| it.listens), Some(listens));
        assert_eq!(Node::new(policy, approach).first_second(State::Empty, |it| it.is_founding), founds);
    }
}

#[test]
fn evidence_of_a_cluster_keeps_an_empty_node_unready_and_only_an_open_one_answers() {
    for (policy, refuses_clients) in [(Policy::OPEN, false), (Policy::OPEN.closed(), true), (Policy::PRIVATE, true)] {
        let mut node = Node::new(policy, Approach::Asks);
        node.2.evidence = Evidence::Found("a has data".into());
        let status = node.at(600, State::Empty);
        assert!(status.listens && !status.is_founding && status.phase == Phase::Loading);
        assert_eq!(status.missing_lists, Some(MissingLists { cause: "a has data".into(), refuses_clients }));
    }
}

#[test]
fn only_new_bytes_within_the_patience_extend_it() {
    let mut node = Node::new(Policy::OPEN, Approach::Asks);
    let mut waits = |second, received| {
        let status = node.at(second, State::Missing(Source::Connected { received }));
        status.missing_lists.as_ref().unwrap().refuses_clients
    };
    assert!(waits(14, 100_000) && waits(28, 200_000), "a slow transfer");
    assert!(waits(42, 150_000), "the pull has started over");
    assert!(!waits(43, 201_000), "only pings have arrived since");
    assert!(!waits(44, 900_000), "a node that answers does not begin to refuse again");
}

#[test]
fn missing_counts_delay_only_readiness() {
    let states = [Source::Connected { received: 0 }, Source::Unreachable, Source::Unknown].map(State::Missing);
    for policy in [Policy::OPEN, Policy::OPEN.closed(), Policy::PRIVATE] {
        for state in states {
            let Node(mut lifecycle, start, _) = Node::new(policy, Approach::Asks);
            let report = Report { data: Data::Counts, state, cause: "why".into() };
            lifecycle.observe(&start, Uptime::ZERO, &Search { has_member: true, ..Search::default() }, &[report]);
            let status = lifecycle.status();
            assert!(status.listens && status.missing_lists.is_none(), "{policy:?}, {state:?}");
            assert_eq!((status.phase, status.missing_counts.as_deref()), (Phase::Loading, Some("why")));
        }
    }
}
