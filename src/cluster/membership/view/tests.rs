use super::*;
use crate::membership::member::PartitionSet;
use tidings_common::config::Replicate;
use tidings_swarm::Partition;

const OURS: u64 = 1_000;

fn gossip(host: u8) -> SocketAddr {
    ([10, 0, 0, host], 7071).into()
}

fn said(id: &str, incarnation: u64) -> Advertised {
    let me = Me {
        id: id.into(),
        region: "eu".into(),
        incarnation,
        link: ([10, 0, 0, 1], 7072).into(),
        weight: 1,
        replicate: Default::default(),
        partitions: 256,
        replicas: 2,
        peer_ttl: 2400,
        secret: 1,
        versions: [1, 2],
    };
    Advertised { me, leaving: false, held: PartitionSet::default() }
}

fn heard(id: &str, generation: u64, host: u8, alive: bool, heartbeat: u64) -> ObservedNode {
    let start = Start { id: id.into(), generation, gossip: gossip(host) };
    ObservedNode { start, alive, heartbeat, advertised: Ok(said(id, generation)) }
}

/// Updates its view repeatedly, as a node does.
struct Observer {
    view: View,
    own: Advertised,
    members: Members,
    conflict: Option<Conflict>,
}

impl Observer {
    fn start() -> Self {
        let own = said("me", OURS);
        let members = Members(vec![own.member(true)]);
        Self { view: View::new(own.me.clone(), gossip(1)), own, members, conflict: None }
    }

    fn observe(&mut self, at: u64, hold: bool, heard: &[ObservedNode]) {
        let now = Duration::from_millis(at);
        (self.members, self.conflict) = self.view.update(heard, &self.own, &self.members, hold, now);
    }

    /// All members but this node: name, incarnation, and whether it is alive.
    fn others(&self) -> Vec<(&str, u64, bool)> {
        let others = self.members.0.iter().filter(|member| member.id.as_str() != "me");
        others.map(|member| (member.id.as_str(), member.incarnation, member.alive)).collect()
    }
}

#[test]
fn of_the_starts_of_a_node_the_last_that_lives_counts() {
    let mut observer = Observer::start();
    observer.observe(0, false, &[heard("b", 1, 2, true, 5)]);
    assert_eq!(observer.others(), [("b", 1, true)]);
    // It restarts: first only heard of, then both alive, then the ghost fades, then it dies too.
    for (at, ghost, fresh, expected) in [
        (1_000, true, false, ("b", 1, true)),
        (2_000, true, true, ("b", 2, true)),
        (3_000, false, true, ("b", 2, true)),
        (4_000, false, false, ("b", 2, false)),
    ] {
        observer.observe(at, false, &[heard("b", 1, 2, ghost, 5), heard("b", 2, 2, fresh, 5)]);
        assert_eq!(observer.others(), [expected], "{at}");
    }
    observer.observe(900_000, false, &[]);
    assert_eq!(observer.others(), []);
}

#[test]
fn a_node_that_others_call_dead_is_a_member_only_after_a_while() {
    let mut observer = Observer::start();
    observer.observe(0, false, &[heard("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), []);
    observer.observe(3_001, false, &[heard("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), [("b", 1, false)]);
}

#[test]
fn while_judgement_is_held_back_no_node_goes_down() {
    let mut observer = Observer::start();
    observer.observe(0, false, &[heard("b", 1, 2, true, 5), heard("c", 1, 3, true, 5)]);
    // One seems dead, the other is not heard of at all, as after a new start of gossip.
    observer.observe(1_000, true, &[heard("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), [("b", 1, true), ("c", 1, true)]);
    observer.observe(2_000, true, &[heard("b", 1, 2, true, 9), heard("c", 2, 3, true, 5)]);
    assert_eq!(observer.others(), [("b", 1, true), ("c", 2, true)]);
    observer.observe(3_000, false, &[heard("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), [("b", 1, false)]);
    observer.observe(4_000, true, &[heard("b", 1, 2, false, 5)]);
    assert_eq!(observer.others(), [("b", 1, false)], "what was down before stays down");
}

#[test]
fn of_two_living_nodes_of_one_name_the_one_that_was_there_stays() {
    // When the other is first heard, whether it holds partitions, whether it says that it started earlier; then whether
    // this node has to stop.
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
            let mut other = heard("me", theirs, 9, true, at);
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
        observer.observe(from + 11_000, false, &[heard("me", theirs, 9, false, 40)]);
        assert_eq!(observer.conflict, None, "it ends with the other node");
    }
}

#[test]
fn two_nodes_of_one_name_that_were_both_there_do_not_stop_but_only_one_takes_part() {
    for (earlier, takes_part) in [(true, false), (false, true)] {
        let mut observer = Observer::start();
        let theirs = if earlier { OURS - 1 } else { OURS + 1 };
        for at in 0..200 {
            observer.observe(20_000 + at * 250, false, &[heard("me", theirs, 9, true, at)]);
            assert!(!observer.conflict.as_ref().is_some_and(Conflict::must_stop));
        }
        assert_eq!(observer.members.get(&"me".into()).unwrap().alive, takes_part);
    }
}

#[test]
fn an_echo_of_our_own_earlier_start_is_no_conflict() {
    let mut observer = Observer::start();
    for at in 0..200 {
        // The last heartbeats trickle in from other nodes, one of them late. A start at our own address is always ours.
        let heartbeat = 50 + at.min(10) + u64::from(at > 15);
        observer.observe(at * 250, false, &[heard("me", 1, 9, at < 30, heartbeat), heard("me", 2, 1, true, at)]);
        assert_eq!(observer.conflict, None, "{at}");
    }
}

type Change = fn(&mut Me);

fn changed(heard: ObservedNode, change: Change) -> ObservedNode {
    let mut heard = heard;
    change(&mut heard.advertised.as_mut().unwrap().me);
    heard
}

#[test]
fn a_node_with_other_settings_is_refused_and_reported() {
    let cases: [(Change, &str); 5] = [
        (|me| me.partitions = 512, "node b has 512 partitions and this node has 256: set cluster.partitions"),
        (|me| me.replicas = 3, "node b keeps 3 replicas per region and this node 2: set cluster.replicas_per_region"),
        (|me| me.peer_ttl = 60, "on node b peers live for 60 s and on this node for 2400 s: set announce.peer_ttl"),
        (|me| me.secret = 2, "node b has another secret than this node: give all nodes the same file"),
        (|me| me.versions = [3, 9], "node b speaks versions 3-9 of the protocol between nodes and this node 1-2: run"),
    ];
    for (change, sentence) in cases {
        for (incarnation, outvoted) in [(OURS - 1, true), (OURS + 1, false)] {
            let mut observer = Observer::start();
            observer.observe(0, false, &[heard("b", incarnation, 2, true, 5)]);
            let mut other = changed(heard("b", incarnation, 2, true, 5), change);
            // Not even after a pause.
            observer.observe(2_000, true, &[other.clone()]);
            assert_eq!(observer.others(), []);
            let conflict = observer.conflict.clone().unwrap();
            assert!(conflict.to_string().starts_with(sentence), "{conflict}");
            assert_eq!((conflict.refuses_start(), conflict.must_stop()), (outvoted, false));
            assert_eq!(observer.members.get(&"me".into()).unwrap().alive, !outvoted);
            // With a node that agrees, this one is not outvoted by one that does not.
            observer.observe(3_000, false, &[other.clone(), heard("c", OURS + 9, 3, true, 5)]);
            assert_eq!(observer.others(), [("c", OURS + 9, true)]);
            assert!(!observer.conflict.as_ref().unwrap().is_outvoted());
            other.alive = false;
            observer.observe(4_000, false, &[other]);
            assert_eq!(observer.conflict, None);
        }
    }
}

/// A node of this node's region that holds a partition and shares only this.
fn sharing(id: &str, host: u8, replicate: Replicate) -> ObservedNode {
    let mut node = heard(id, 1, host, true, 5);
    let said = node.advertised.as_mut().unwrap();
    said.me.replicate = replicate;
    said.held.insert(Partition(1));
    node
}

#[test]
fn other_regions_have_no_say_in_what_a_region_shares() {
    let elsewhere = |id, host| changed(sharing(id, host, Replicate::Full), |me| me.region = "us".into());
    let here = |id, host| sharing(id, host, Replicate::None);
    let nodes = [elsewhere("b", 2), elsewhere("c", 3), here("d", 4), here("e", 5)];
    let mut observer = Observer::start();
    // With members it would begin to serve.
    observer.observe(1_999, false, &nodes);
    assert_eq!((observer.others(), &observer.conflict), (vec![], &None));
    observer.observe(2_000, false, &nodes);
    let conflict = observer.conflict.clone().unwrap();
    assert!(conflict.refuses_start() && conflict.to_string().contains("cluster.replicate"), "{conflict}");
    assert_eq!(observer.others().len(), 2);
}

#[test]
fn newcomers_do_not_outvote_the_only_node_of_a_region_that_holds_partitions() {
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
fn nodes_that_share_different_things_do_not_outvote_a_third_together() {
    let mut observer = Observer::start();
    observer.own.held.insert(Partition(1));
    // It started before either of them.
    observer.own.me.incarnation = 0;
    observer.observe(2_000, false, &[sharing("b", 2, Replicate::None), sharing("c", 3, Replicate::Counts)]);
    let outvoted = observer.conflict.as_ref().map(Conflict::is_outvoted);
    assert_eq!(outvoted, Some(false), "{:?}", observer.conflict);
}

#[test]
fn versions_need_only_overlap() {
    for (versions, admitted) in [([2, 3], true), ([1, 1], true), ([0, 9], true), ([3, 3], false), ([0, 0], false)] {
        let mut observer = Observer::start();
        let mut other = heard("b", 1, 2, true, 5);
        other.advertised.as_mut().unwrap().me.versions = versions;
        observer.observe(0, false, &[other]);
        assert_eq!(observer.others().len(), usize::from(admitted), "{versions:?}");
    }
}

#[test]
fn a_node_with_a_wrong_clock_is_no_member_and_the_others_outvote_it() {
    let reading =
        |node: &str, seconds: i64| ClockReading { node: node.into(), millis: seconds * 1000, established: true };
    let nodes = [heard("b", 1, 2, true, 5), heard("c", 1, 3, true, 5)];
    // Another node's clock is wrong.
    let mut observer = Observer::start();
    observer.view.set_clocks(vec![reading("b", 90), reading("c", -59)]);
    observer.observe(2_000, false, &nodes);
    assert_eq!(observer.others(), [("c", 1, true)]);
    assert!(!observer.conflict.as_ref().unwrap().is_outvoted());
    assert!(observer.members.get(&"me".into()).unwrap().alive);
    // This node's clock is wrong, as all others agree. Their gossip no longer arrives, only their time does.
    observer.view.set_clocks(vec![reading("b", 86_400), reading("c", 86_401)]);
    observer.observe(3_000, false, &[]);
    assert_eq!(observer.others(), []);
    let conflict = observer.conflict.clone().unwrap();
    let sentence = "the clock of node b is 86400.0 s ahead of this node's, more than 60s: run an NTP service on all nodes \
                    (1 more node agrees with b)";
    assert_eq!(conflict.to_string(), sentence);
    assert!(conflict.is_outvoted() && !conflict.refuses_start() && !conflict.must_stop());
    assert!(!observer.members.get(&"me".into()).unwrap().alive, "it takes no part");
    observer.view.set_clocks(vec![reading("b", 1), reading("c", 1)]);
    observer.observe(4_000, false, &nodes);
    assert_eq!((observer.others().len(), observer.conflict.clone()), (2, None));
}

#[test]
fn a_node_that_makes_no_sense_is_ignored_and_counted_once() {
    let mut observer = Observer::start();
    let broken = |error| ObservedNode { advertised: Err(error), ..heard("b", 1, 2, true, 5) };
    for at in 0..100 {
        observer.observe(at * 250, false, &[broken(AdvertisedError::Missing("link"))]);
        assert_eq!(observer.view.ignored(), u64::from(at * 250 >= 10_000), "what is missing may be on its way");
    }
    let mut observer = Observer::start();
    for at in 0..3 {
        observer.observe(at, false, &[broken(AdvertisedError::Malformed("link"))]);
        assert_eq!((observer.view.ignored(), observer.others()), (1, vec![]));
    }
}
