use tidings_protocol::Counts;

use super::swarm::{OFFER_PERIOD, OFFERS_PER_PERIOD};
use super::*;

const HASH: Id = Id([1; 20]);
const LEASE: u64 = 7;
const HOSTILE: u64 = 1000;

/// An owner at which the nodes `a` and `b` have leases.
struct Fixture {
    swarms: Swarms,
    now: Uptime,
    random: u64,
}

fn leecher(number: u8) -> PeerInfo {
    let key = PeerKey { info_hash: HASH, peer_id: Id([number; 20]) };
    let host = HostHash { prefix: number.into(), id: number.into() };
    let socket = SocketId(number.into());
    PeerInfo { key, socket, host, seeder: false, answering: Answering::PerAnnounce, since: 100 }
}

/// Moves a peer to a host within a prefix.
fn at(prefix: u64, host: u8, peer: PeerInfo) -> PeerInfo {
    PeerInfo { host: HostHash { prefix, id: prefix << 8 | u64::from(host) }, ..peer }
}

fn scheduled(count: u8) -> Offers {
    Offers { count, cause: Cause::Schedule }
}

fn browser(peer: PeerInfo) -> PeerInfo {
    PeerInfo { answering: Answering::Always, ..peer }
}

fn seeder(number: u8) -> PeerInfo {
    PeerInfo { seeder: true, ..leecher(number) }
}

impl Fixture {
    fn new() -> Self {
        let mut it = Self { swarms: Swarms::new(Uptime::ZERO), now: Uptime::ZERO, random: 0 };
        it.register("a", LEASE, &[]);
        it.register("b", LEASE, &[]);
        it
    }

    fn apply(&mut self, node: &str, command: Command) -> Verdict {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        self.swarms.apply(&node.into(), Partition(3), command, self.now, self.random)
    }

    fn register(&mut self, node: &str, lease: u64, peers: &[PeerInfo]) {
        if matches!(self.apply(node, Command::Add { lease, peers: peers.to_vec() }), Verdict::UnknownLease) {
            self.apply(node, Command::Register { lease, peers: peers.to_vec() });
        }
    }

    /// Lets time pass for an owner that is running.
    fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += EXPIRY_INTERVAL;
            self.swarms.expire(self.now);
        }
    }

    /// Announces at node `a`, and returns the numbers of the selected peers with their nodes.
    fn announce(&mut self, peer: PeerInfo, offers: u8) -> Vec<(u8, String)> {
        let verdict = self.apply("a", Command::Announce { lease: LEASE, peer, offers: scheduled(offers) });
        let Verdict::Swarm { recipients, .. } = verdict else { panic!("{verdict:?}") };
        let mut selected: Vec<_> = recipients.iter().map(|it| (it.peer_id.0[0], it.node.to_string())).collect();
        selected.sort();
        selected
    }

    /// Returns seeders, leechers and completed downloads.
    fn counts(&mut self) -> [u32; 3] {
        let Verdict::Swarm { counts, .. } = self.apply("a", Command::Count { info_hash: HASH }) else { panic!() };
        let counts = Counts::from(counts);
        let peers = u64::from(counts.seeders + counts.leechers);
        let totals = Totals { swarms: peers.min(1), peers, seeders: counts.seeders.into() };
        assert_eq!(self.swarms.totals(), [(Partition(3), totals)], "the totals are those of the only swarm");
        [counts.seeders, counts.leechers, counts.completed]
    }
}

#[test]
fn seeder_gets_leechers_first_and_then_seeders() {
    let mut it = Fixture::new();
    it.register("b", LEASE, &[seeder(1), leecher(2)].map(browser));
    assert_eq!(it.announce(leecher(3), 10), [(1, "b".into()), (2, "b".into())]);
    assert_eq!(it.announce(leecher(3), 1).len(), 1);
    for _ in 0..3 {
        assert_eq!(it.announce(seeder(3), 1), [(2, "b".into())]);
    }
    assert_eq!(it.announce(seeder(3), 10), [(1, "b".into()), (2, "b".into())]);
    assert_eq!(it.counts(), [2, 1, 1]);
}

#[test]
fn leechers_of_one_prefix_leave_half_of_the_offers_to_a_room_of_seeders() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &[1, 2, 3, 4, 5].map(seeder).map(browser));
    it.register("b", LEASE, &(100..200).map(|number| at(HOSTILE, number, leecher(number))).collect::<Vec<_>>());
    let selected = it.announce(seeder(9), 6);
    assert_eq!(selected.iter().filter(|(_, node)| node == "a").count(), 3, "{selected:?}");
}

#[test]
fn leechers_of_a_dual_stack_host_get_two_offers_in_a_room_of_seeders() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &[1, 2, 3, 4, 5].map(seeder).map(browser));
    let hostile = (100..108).map(|number| at(HOSTILE + u64::from(number % 2), 1, leecher(number)));
    it.register("b", LEASE, &hostile.collect::<Vec<_>>());
    let selected = it.announce(seeder(9), 5);
    assert_eq!(selected.iter().filter(|(_, node)| node == "b").count(), 2, "{selected:?}");
}

#[test]
fn seeders_leave_half_of_the_answers_of_libtorrent_to_leechers() {
    let mut it = Fixture::new();
    it.announce(seeder(1), 0);
    let offers = (2..30).flat_map(|number| it.announce(seeder(number), 20)).filter(|(number, _)| *number == 1).count();
    assert_eq!(offers, 5);
}

#[test]
fn seeder_that_replaces_an_answered_offer_gets_only_leechers() {
    let mut it = Fixture::new();
    it.announce(browser(seeder(1)), 0);
    let offers = Offers { count: 1, cause: Cause::Answer };
    let verdict = it.apply("a", Command::Announce { lease: LEASE, peer: seeder(2), offers });
    assert!(matches!(&verdict, Verdict::Swarm { recipients, .. } if recipients.is_empty()), "{verdict:?}");
}

#[test]
fn offers_are_spread_over_nodes_that_have_registered_in_turn() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &(1..=100).map(leecher).map(browser).collect::<Vec<_>>());
    it.register("b", LEASE, &(101..=200).map(leecher).map(browser).collect::<Vec<_>>());
    for _ in 0..100 {
        let selected = it.announce(leecher(255), 5);
        assert!(selected.iter().any(|(_, node)| *node != selected[0].1), "{selected:?}");
    }
}

#[test]
fn prefers_peers_that_still_answer() {
    let mut it = Fixture::new();
    // Each offer comes from another prefix.
    let offerer = |prefix: u8| at(100 + u64::from(prefix), 1, seeder(9));
    it.announce(leecher(1), 0);
    for prefix in 0..ANSWERS_PER_ANNOUNCE {
        it.announce(offerer(prefix), 1);
    }
    it.announce(leecher(2), 0);
    for prefix in 0..ANSWERS_PER_ANNOUNCE {
        assert_eq!(it.announce(offerer(prefix), 1), [(2, "a".into())]);
    }
    assert_eq!(it.announce(offerer(0), 2).len(), 2, "libtorrent 2.1.0 would still answer");
    it.announce(leecher(1), 0);
    assert_eq!(it.announce(offerer(1), 1), [(1, "a".into())]);
}

#[test]
fn host_or_prefix_has_one_turn_while_others_wait() {
    for hosts in [1, 100] {
        let mut it = Fixture::new();
        let hostile: Vec<_> = (100..200).map(|number| at(HOSTILE, number % hosts, leecher(number))).collect();
        it.register("b", LEASE, &hostile);
        it.register("a", LEASE, &[1, 2, 3, 4].map(leecher));
        // More than the honest peers answer, while the others keep announcing.
        for prefix in 2000..2030 {
            it.register("b", LEASE, &hostile);
            let selected = it.announce(at(prefix, 1, seeder(9)), 5);
            assert_eq!(selected.iter().filter(|(_, node)| node == "a").count(), 4, "{selected:?}");
        }
    }
}

#[test]
fn hosts_of_one_prefix_come_before_further_peers_of_a_host() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &(1..=60).map(|number| at(1, number, seeder(number))).collect::<Vec<_>>());
    it.register("b", LEASE, &(100..112).map(|number| at(HOSTILE, 1, seeder(number))).collect::<Vec<_>>());
    let selected = it.announce(leecher(99), 10);
    assert_eq!(selected.iter().filter(|(_, node)| node == "a").count(), 9, "{selected:?}");
}

#[test]
fn own_host_and_then_its_prefix_get_half_of_the_offers() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &(1..=20).map(leecher).map(browser).collect::<Vec<_>>());
    it.register("b", LEASE, &(30..40).map(|number| at(99, number, browser(leecher(number)))).collect::<Vec<_>>());
    it.register("b", LEASE, &[at(99, 1, browser(leecher(50)))]);
    for offerer in [leecher(60), seeder(60)].repeat(10) {
        let selected = it.announce(at(99, 1, browser(offerer)), 5);
        let neighbours = selected.iter().filter(|(_, node)| node == "b").count();
        assert!(selected.len() == 5 && (2..=3).contains(&neighbours), "{selected:?}");
        assert!(selected.contains(&(50, "b".into())), "{selected:?}");
    }
}

#[test]
fn single_offers_go_to_neighbours_and_to_strangers_in_turn() {
    let mut it = Fixture::new();
    it.register("b", LEASE, &(1..=20).map(leecher).map(browser).collect::<Vec<_>>());
    let classroom: Vec<_> = (30..46).map(|number| at(99, 1, browser(leecher(number)))).collect();
    it.announce(classroom[0], 0);
    for member in &classroom[1..] {
        assert_eq!(it.announce(*member, 1)[0].1, "a");
    }
    let to_strangers = classroom[1..].iter().filter(|member| it.announce(**member, 1)[0].1 == "b").count();
    assert!(to_strangers >= 10, "{to_strangers} of 15");
}

#[test]
fn stranger_cannot_take_the_id_of_a_page_that_has_changed_its_address() {
    for has_announced_again in [false, true] {
        let mut it = Fixture::new();
        it.announce(seeder(1), 0);
        // The new socket is contested until the old one has gone.
        let moved = PeerInfo { socket: SocketId(8), since: u64::MAX, ..at(7, 1, seeder(1)) };
        it.register("a", LEASE, &[moved]);
        it.apply("a", Command::Remove { lease: LEASE, peers: vec![seeder(1)] });
        if has_announced_again {
            it.announce(moved, 0);
        }
        let stranger = PeerInfo { socket: SocketId(9), since: UNACCEPTED, ..at(HOSTILE, 1, seeder(1)) };
        it.register("b", LEASE + 1, &[stranger]);
        assert_eq!(it.announce(leecher(2), 5), [(1, "a".into())]);
    }
}

#[test]
fn seeders_of_one_host_meet_although_strangers_leech() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &(1..=30).map(leecher).map(browser).collect::<Vec<_>>());
    it.register("b", LEASE, &[at(99, 1, browser(seeder(50)))]);
    assert!(it.announce(at(99, 1, browser(seeder(60))), 10).contains(&(50, "b".into())));
}

#[test]
fn returning_standby_does_not_displace_one_that_has_taken_over() {
    let mut it = Fixture::new();
    it.announce(seeder(1), 0);
    it.apply("b", Command::Announce { lease: LEASE, peer: seeder(1), offers: scheduled(0) });
    it.apply("a", Command::Remove { lease: LEASE, peers: vec![seeder(1)] });
    it.register("a", LEASE, &[PeerInfo { socket: SocketId(9), since: UNACCEPTED, ..seeder(1) }]);
    assert_eq!(it.announce(leecher(2), 5), [(1, "b".into())]);
}

#[test]
fn few_sockets_of_other_hosts_stand_by() {
    let mut it = Fixture::new();
    let claims: Vec<_> =
        (0..10).map(|host| PeerInfo { socket: SocketId(host.into()), ..at(1, host, seeder(1)) }).collect();
    it.register("a", LEASE, &claims);
    it.apply("a", Command::Remove { lease: LEASE, peers: claims[..4].to_vec() });
    assert_eq!(it.counts(), [1, 0, 0]);
    it.apply("a", Command::Remove { lease: LEASE, peers: vec![claims[4]] });
    assert_eq!(it.counts(), [0, 0, 0]);
}

#[test]
fn seeder_finds_the_only_leecher_among_many_seeders() {
    let mut it = Fixture::new();
    it.register("b", LEASE, &(1..=250).map(seeder).collect::<Vec<_>>());
    it.register("b", LEASE, &[leecher(251)]);
    for number in 252..=255 {
        assert_eq!(it.announce(seeder(number), 1), [(251, "b".into())]);
    }
}

#[test]
fn prefix_uses_at_most_half_of_the_answers_until_the_peer_announces() {
    let mut it = Fixture::new();
    let flood = |it: &mut Fixture, hosts: u8| -> usize {
        (0..40).map(|number| it.announce(at(HOSTILE, number % hosts, leecher(9)), 20).len()).sum()
    };
    it.announce(seeder(1), 0);
    assert_eq!(flood(&mut it, 40), 5);
    it.announce(seeder(1), 0);
    assert_eq!(flood(&mut it, 1), 3);
    assert!(it.announce(leecher(2), 2).contains(&(1, "a".into())));
}

#[test]
fn share_of_a_browser_returns_after_a_period() {
    let mut it = Fixture::new();
    it.announce(browser(seeder(1)), 0);
    for _ in 0..2 {
        let offers: usize = (0..OFFERS_PER_PERIOD).map(|_| it.announce(leecher(2), 1).len()).sum();
        assert_eq!(offers, OFFERS_PER_PERIOD / 3);
        it.now += OFFER_PERIOD;
        it.apply("a", Command::Renew { lease: LEASE });
        it.swarms.expire(it.now);
    }
}

#[test]
fn swarm_on_one_host_has_no_limit() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &(1..=10).map(|number| at(1, 1, seeder(number))).collect::<Vec<_>>());
    for _ in 0..30 {
        assert_eq!(it.announce(at(1, 1, leecher(99)), 10).len(), 10);
    }
}

#[test]
fn peer_id_belongs_to_its_first_socket() {
    let mut it = Fixture::new();
    it.announce(seeder(1), 0);
    for (node, socket) in [("a", 2), ("b", 1), ("b", 2)] {
        let peer = PeerInfo { socket: SocketId(socket), since: 200, ..at(HOSTILE, 1, leecher(1)) };
        let verdict = it.apply(node, Command::Announce { lease: LEASE, peer, offers: scheduled(1) });
        assert!(matches!(verdict, Verdict::PeerIdInUse));
        it.apply(node, Command::Remove { lease: LEASE, peers: vec![peer] });
        it.register(node, LEASE, &[peer]);
        assert_eq!(it.counts(), [1, 0, 0]);
        it.apply(node, Command::Remove { lease: LEASE, peers: vec![peer] });
    }
    it.apply("a", Command::Remove { lease: LEASE, peers: vec![seeder(1)] });
    assert_eq!(it.counts(), [0, 0, 0]);
}

#[test]
fn second_socket_of_a_host_stands_by_until_the_first_is_gone() {
    let mut it = Fixture::new();
    it.announce(seeder(1), 0);
    // Its node's clock is behind.
    let peer = PeerInfo { since: 0, ..seeder(1) };
    let verdict = it.apply("b", Command::Announce { lease: LEASE, peer, offers: scheduled(1) });
    assert!(matches!(verdict, Verdict::Standby { .. }), "{verdict:?}");
    assert_eq!(it.announce(leecher(2), 5), [(1, "a".into())]);

    it.apply("a", Command::Remove { lease: LEASE, peers: vec![seeder(1)] });
    assert_eq!(it.announce(leecher(2), 5), [(1, "b".into())]);
    it.register("a", LEASE, &[seeder(1)]);
    assert_eq!(it.announce(leecher(2), 5), [(1, "a".into())]);
    it.register("a", LEASE + 1, &[]);
    assert_eq!(it.counts(), [1, 0, 0]);
    it.register("b", LEASE + 1, &[]);
    assert_eq!(it.counts(), [0, 0, 0]);
}

#[test]
fn standby_of_the_same_host_comes_before_a_displaced_impostor() {
    let mut it = Fixture::new();
    let impostor = PeerInfo { socket: SocketId(9), since: 200, ..at(HOSTILE, 1, seeder(1)) };
    it.register("a", LEASE, &[impostor, seeder(1)]);
    it.apply("b", Command::Announce { lease: LEASE, peer: seeder(1), offers: scheduled(0) });
    it.apply("a", Command::Remove { lease: LEASE, peers: vec![seeder(1)] });
    assert_eq!(it.announce(leecher(2), 5), [(1, "b".into())]);
}

#[test]
fn restarted_owner_selects_nobody_until_all_nodes_have_registered() {
    let mut it = Fixture::new();
    it.swarms = Swarms::new(Uptime::ZERO + SETTLE_TIME);
    assert!(matches!(it.apply("b", Command::Add { lease: LEASE, peers: vec![seeder(1)] }), Verdict::UnknownLease));
    it.register("a", LEASE, &[]);
    let verdict = it.apply("a", Command::Announce { lease: LEASE, peer: leecher(2), offers: scheduled(1) });
    assert!(matches!(verdict, Verdict::Settling(SETTLE_TIME)), "{verdict:?}");
    it.register("b", LEASE, &[seeder(1)]);
    it.wait(SETTLE_TIME);
    assert_eq!(it.announce(leecher(2), 1), [(1, "b".into())]);
}

#[test]
fn leases_outlast_a_stall_of_their_owner() {
    let mut it = Fixture::new();
    it.register("b", LEASE, &[seeder(1)]);
    it.now += 3 * LEASE_TTL;
    it.wait(LEASE_TTL);
    assert_eq!(it.counts(), [1, 0, 0]);
}

#[test]
fn earlier_peer_regains_its_id_at_a_new_owner() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &[PeerInfo { since: 200, ..leecher(1) }]);
    it.register("b", LEASE, &[leecher(1)]);
    assert_eq!(it.announce(leecher(2), 10), [(1, "b".into())]);
}

#[test]
fn new_lease_replaces_the_peers_of_its_node() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &[leecher(1)]);
    it.register("b", LEASE, &[seeder(2), seeder(3)]);
    it.register("b", LEASE + 1, &[seeder(3)]);
    it.register("b", LEASE + 1, &[seeder(4)]);
    assert_eq!(it.announce(leecher(1), 10), [(3, "b".into()), (4, "b".into())]);
    assert!(matches!(it.apply("b", Command::Renew { lease: LEASE }), Verdict::UnknownLease));
}

#[test]
fn peers_end_with_their_lease() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &[leecher(1)]);
    it.register("b", LEASE, &[seeder(2)]);
    it.wait(LEASE_TTL);
    it.apply("a", Command::Renew { lease: LEASE });
    assert_eq!(it.counts(), [1, 1, 0]);
    it.wait(EXPIRY_INTERVAL);
    assert_eq!(it.counts(), [0, 1, 0]);
    assert!(matches!(it.apply("b", Command::Renew { lease: LEASE }), Verdict::UnknownLease));
    it.wait(LEASE_TTL);
    assert!(it.swarms.partitions.is_empty());
}
