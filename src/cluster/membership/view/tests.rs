use tidings_common::identity::Mode;
use tidings_config::Replicate;
use tidings_swarm::Partition;

use super::*;
use crate::membership::member::PartitionSet;

const OURS: u64 = 1_000;

fn gossip(host: u8) -> SocketAddr {
    ([10, 0, 0, host], 7071).into()
}

fn state(id: &str, incarnation: u64) -> Advertised {
    Advertised::new(NodeDescriptor { link: ([10, 0, 0, 1], 7072).into(), ..NodeDescriptor::example(id, incarnation) })
}

fn observation(id: &str, generation: u64, host: u8, alive: bool, heartbeat: u64) -> ObservedNode {
    let start = GossipId { id: id.into(), generation, gossip: gossip(host) };
    ObservedNode { start, alive, heartbeat, advertised: Ok(state(id, generation)) }
}

/// A view and its latest output.
struct Observer {
    view: View,
    own: Advertised,
    members: Members,
    conflict: Option<Conflict>,
}

impl Observer {
    fn start() -> Self {
        let own = state("me", OURS);
        let members = Members(vec![own.member(true)]);
        Self { view: View::new(own.me.clone(), gossip(1)), own, members, conflict: None }
    }

    fn observe(&mut self, at: u64, hold: bool, observation: &[ObservedNode]) {
        let now = Uptime::from_millis(at);
        (self.members, self.conflict) = self.view.update(observation, &self.own, &self.members, hold, now);
    }

    /// All members but this node: name, incarnation, and whether it is alive.
    fn others(&self) -> Vec<(&str, u64, bool)> {
        let others = self.members.0.iter().filter(|member| member.id.as_str() != "me");
        others.map(|member| (member.id.as_str(), member.incarnation, member.alive)).collect()
    }
}

#[test]
fn prefers_newest_live_generation() {
    let mut observer = Observer::start();
    observer.observe(0, false, &[observation("b", 1, 2, true, 5)]);
    assert_eq!(observer.others(), [("b", 1, true)]);
    // The new generation is discovered, then both are alive, then the old one dies, then the new one.
    for (at, stale, fresh, expected) in [
        (1_000, true, false, ("b", 1, true)),
        (2_000, true, true, ("b", 2, true)),
        (3_000, false, true, ("b", 2, true)),
        (4_000, false, false, ("b", 2, false)),
    ] {
        observer.observe(at, false, &[observation("b", 1, 2, stale, 5), observation("b", 2, 2, fresh, 5)]);
        assert_eq!(observer.others(), [expected], "{at}");
    }
    observer.observe(900_000, false, &[]);
    assert_eq!(observer.others(), []);
}

#[test]
fn admits_dead_node_after_settle_time() {
    let mut observer = Observer::start();
    observer.observe(0, false, &[observation("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), []);
    observer.observe(3_001, false, &[observation("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), [("b", 1, false)]);
}

#[test]
fn hold_keeps_live_nodes_alive() {
    let mut observer = Observer::start();
    observer.observe(0, false, &[observation("b", 1, 2, true, 5), observation("c", 1, 3, true, 5)]);
    // One node appears dead and the other is missing, as after a gossip restart.
    observer.observe(1_000, true, &[observation("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), [("b", 1, true), ("c", 1, true)]);
    observer.observe(2_000, true, &[observation("b", 1, 2, true, 9), observation("c", 2, 3, true, 5)]);
    assert_eq!(observer.others(), [("b", 1, true), ("c", 2, true)]);
    observer.observe(3_000, false, &[observation("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), [("b", 1, false)]);
    observer.observe(4_000, true, &[observation("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), [("b", 1, false)], "dead nodes stay dead");
}

#[test]
fn incumbent_wins_duplicate_id() {
    // When the other node is first seen, whether it holds partitions, whether it reports an earlier start, and whether
    // this node must stop.
    for (from, established, earlier, stops) in [
        (0, false, true, true),
        (0, false, false, false),
        // A clock was set back, so this node seems to be the older one.
        (0, true, false, true),
        (20_000, false, true, false),
        (20_000, true, true, false),
        (20_000, true, false, false),
    ] {
        let case = (from, established, earlier);
        let mut observer = Observer::start();
        let theirs = if earlier { OURS - 1 } else { OURS + 1 };
        for at in 0..40 {
            let mut other = observation("me", theirs, 9, true, at);
            if established {
                other.advertised.as_mut().unwrap().held.insert(Partition(1));
            }
            observer.observe(from + at * 250, false, &[other]);
            if at * 250 <= 3_000 {
                assert_eq!(observer.conflict, None, "{case:?} {at}");
            }
        }
        let expected = Conflict::DuplicateId { id: "me".into(), other: gossip(9), newcomer: true };
        assert_eq!(observer.conflict, stops.then_some(expected), "{case:?}");
        assert_eq!(observer.view.warned_of_duplicate, !stops, "{case:?}");
        assert_eq!(observer.members.get(&"me".into()).unwrap().alive, !stops, "{case:?}");
        observer.observe(from + 11_000, false, &[observation("me", theirs, 9, false, 40)]);
        assert_eq!(observer.conflict, None, "the conflict clears when the duplicate dies");
    }
}

#[test]
fn lasting_duplicate_excludes_younger_node() {
    for (earlier, participates) in [(true, false), (false, true)] {
        let mut observer = Observer::start();
        let theirs = if earlier { OURS - 1 } else { OURS + 1 };
        for at in 0..200 {
            observer.observe(20_000 + at * 250, false, &[observation("me", theirs, 9, true, at)]);
            assert!(!observer.conflict.as_ref().is_some_and(Conflict::must_stop));
        }
        assert_eq!(observer.members.get(&"me".into()).unwrap().alive, participates);
    }
}

#[test]
fn ignores_own_previous_generation() {
    let mut observer = Observer::start();
    for at in 0..200 {
        // The previous run's last heartbeats arrive indirectly, one of them late.
        let heartbeat = 50 + at.min(10) + u64::from(at > 15);
        observer.observe(
            at * 250,
            false,
            &[observation("me", 1, 9, at < 30, heartbeat), observation("me", 2, 1, at < 30, heartbeat)],
        );
        assert_eq!(observer.conflict, None, "{at}");
    }
}

#[test]
fn copy_yields_although_it_advertises_the_same_address() {
    let mut observer = Observer::start();
    for at in 0..20 {
        observer.observe(at * 250, false, &[observation("me", OURS - 1, 1, true, at)]);
    }
    assert!(observer.conflict.is_some_and(|conflict| conflict.must_stop()));
}

type SettingsChange = fn(&mut NodeDescriptor);

fn changed(observation: ObservedNode, change: SettingsChange) -> ObservedNode {
    let mut observation = observation;
    change(&mut observation.advertised.as_mut().unwrap().me);
    observation
}

#[test]
fn rejects_and_reports_incompatible_settings() {
    let cases: [(SettingsChange, &str); 6] = [
        (|me| me.partitions = 512, "node b has 512 partitions and this node has 256: set cluster.partitions"),
        (|me| me.replicas = 3, "node b keeps 3 replicas per region and this node 2: set cluster.replicas_per_region"),
        (|me| me.secret = 2, "node b has a different cluster secret: give all nodes the same file"),
        (|me| me.label.mode = Mode::Private, "only one of node b and this node is in private mode"),
        (|me| me.label.id.0 = 2, "node b has the data of cluster 0000000000000002 and this node of cluster"),
        (|me| me.versions = [3, 9], "node b supports RPC protocol versions 3-9 and this node 1-2: upgrade"),
    ];
    for (change, message) in cases {
        for (incarnation, outvoted) in [(OURS - 1, true), (OURS + 1, false)] {
            let mut observer = Observer::start();
            observer.observe(0, false, &[observation("b", incarnation, 2, true, 5)]);
            let mut other = changed(observation("b", incarnation, 2, true, 5), change);
            // Rejection applies even while failure detection is suspended.
            observer.observe(2_000, true, &[other.clone()]);
            assert_eq!(observer.others(), []);
            let conflict = observer.conflict.clone().unwrap();
            assert!(conflict.to_string().starts_with(message), "{conflict}");
            assert_eq!((conflict.refuses_start(), conflict.must_stop()), (outvoted, false));
            assert_eq!(observer.members.get(&"me".into()).unwrap().alive, !outvoted);
            // Two compatible nodes outvote one.
            observer.observe(3_000, false, &[other.clone(), observation("c", OURS + 9, 3, true, 5)]);
            assert_eq!(observer.others(), [("c", OURS + 9, true)]);
            assert!(!observer.conflict.as_ref().unwrap().is_outvoted());
            other.alive = false;
            observer.observe(4_000, false, &[other]);
            assert_eq!(observer.conflict, None);
        }
    }
}

/// A partition holder in the local region with the given `cluster.replicate`.
fn sharing(id: &str, host: u8, replicate: Replicate) -> ObservedNode {
    let mut node = observation(id, 1, host, true, 5);
    let state = node.advertised.as_mut().unwrap();
    state.me.replicate = replicate;
    state.held.insert(Partition(1));
    node
}

#[test]
fn replicate_setting_is_voted_per_region() {
    let elsewhere = |id, host| changed(sharing(id, host, Replicate::Full), |me| me.region = "us".into());
    let here = |id, host| sharing(id, host, Replicate::None);
    let nodes = [elsewhere("b", 2), elsewhere("c", 3), here("d", 4), here("e", 5)];
    let mut observer = Observer::start();
    // No members are admitted before the vote.
    observer.observe(1_999, false, &nodes);
    assert_eq!((observer.others(), &observer.conflict), (vec![], &None));
    observer.observe(2_000, false, &nodes);
    let conflict = observer.conflict.clone().unwrap();
    assert!(conflict.refuses_start() && conflict.to_string().contains("cluster.replicate"), "{conflict}");
    assert_eq!(observer.others().len(), 2);
}

#[test]
fn newcomers_cannot_outvote_sole_holder() {
    let newcomer = |id, host| {
        let mut node = sharing(id, host, Replicate::None);
        node.advertised.as_mut().unwrap().held = PartitionSet::default();
        node
    };
    let mut observer = Observer::start();
    observer.own.held.insert(Partition(1));
    observer.observe(2_000, false, &[newcomer("b", 2), newcomer("c", 3)]);
    assert!(!observer.conflict.as_ref().unwrap().is_outvoted());
}

#[test]
fn different_replicate_settings_vote_separately() {
    let mut observer = Observer::start();
    observer.own.held.insert(Partition(1));
    // The local node is the oldest.
    observer.own.me.incarnation = 0;
    observer.observe(2_000, false, &[sharing("b", 2, Replicate::None), sharing("c", 3, Replicate::Counts)]);
    let outvoted = observer.conflict.as_ref().map(Conflict::is_outvoted);
    assert_eq!(outvoted, Some(false), "{:?}", observer.conflict);
}

#[test]
fn versions_need_only_overlap() {
    for (versions, admitted) in [([2, 3], true), ([1, 1], true), ([0, 9], true), ([3, 3], false), ([0, 0], false)] {
        let mut observer = Observer::start();
        let mut other = observation("b", 1, 2, true, 5);
        other.advertised.as_mut().unwrap().me.versions = versions;
        observer.observe(0, false, &[other]);
        assert_eq!(observer.others().len(), usize::from(admitted), "{versions:?}");
    }
}

#[test]
fn majority_excludes_skewed_clock() {
    let reading =
        |node: &str, seconds: i64| ClockReading { node: node.into(), millis: seconds * 1000, established: true };
    let nodes = [observation("b", 1, 2, true, 5), observation("c", 1, 3, true, 5)];
    // Another node's clock is wrong.
    let mut observer = Observer::start();
    observer.view.set_clocks(vec![reading("b", 90), reading("c", -59)]);
    observer.observe(2_000, false, &nodes);
    assert_eq!(observer.others(), [("c", 1, true)]);
    assert!(!observer.conflict.as_ref().unwrap().is_outvoted());
    assert!(observer.members.get(&"me".into()).unwrap().alive);
    // The local clock is wrong. Gossip from the others is rejected, but their clocks are still measured.
    observer.view.set_clocks(vec![reading("b", 86_400), reading("c", 86_401)]);
    observer.observe(3_000, false, &[]);
    assert_eq!(observer.others(), []);
    let conflict = observer.conflict.clone().unwrap();
    let message = "the clock of node b is 86400.0 s ahead of this node's, more than 60s: run an NTP service on all \
                    nodes (1 more node agrees with b)";
    assert_eq!(conflict.to_string(), message);
    assert!(conflict.is_outvoted() && !conflict.refuses_start() && !conflict.must_stop());
    assert!(!observer.members.get(&"me".into()).unwrap().alive, "the node is excluded");
    observer.view.set_clocks(vec![reading("b", 1), reading("c", 1)]);
    observer.observe(4_000, false, &nodes);
    assert_eq!((observer.others().len(), observer.conflict.clone()), (2, None));
}

#[test]
fn invalid_state_is_counted_once() {
    let mut observer = Observer::start();
    let broken = |error| ObservedNode { advertised: Err(error), ..observation("b", 1, 2, true, 5) };
    for at in 0..100 {
        observer.observe(at * 250, false, &[broken(AdvertisedError::Missing("link"))]);
        assert_eq!(observer.view.ignored(), u64::from(at * 250 >= 10_000), "missing keys may still arrive");
    }
    let mut observer = Observer::start();
    for at in 0..3 {
        observer.observe(at, false, &[broken(AdvertisedError::Malformed("link"))]);
        assert_eq!((observer.view.ignored(), observer.others()), (1, vec![]));
    }
}
