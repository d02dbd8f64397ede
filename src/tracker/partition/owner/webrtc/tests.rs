use super::*;

const HASH: Id = Id([1; 20]);
const LEASE: u64 = 7;

/// An owner at which the nodes `a` and `b` have leases.
struct Fixture {
    swarms: WebRtcSwarms,
    now: Duration,
    random: u64,
}

fn leecher(number: u8) -> Registration {
    let key = PeerKey { info_hash: HASH, peer_id: Id([number; 20]) };
    Registration { key, socket: SocketId(number.into()), seeder: false, since: 100 }
}

fn seeder(number: u8) -> Registration {
    Registration { seeder: true, ..leecher(number) }
}

impl Fixture {
    fn new() -> Self {
        let mut it = Self { swarms: WebRtcSwarms::default(), now: Duration::ZERO, random: 0 };
        it.register("a", LEASE, &[]);
        it.register("b", LEASE, &[]);
        it
    }

    fn apply(&mut self, node: &str, command: Command) -> Verdict {
        self.random += 1;
        self.swarms.apply(&node.into(), Partition(3), command, self.now, self.random)
    }

    fn register(&mut self, node: &str, lease: u64, peers: &[Registration]) {
        self.apply(node, Command::Register { lease, peers: peers.to_vec() });
    }

    /// Announces at node `a`, and returns the numbers of the selected peers with their nodes.
    fn announce(&mut self, peer: Registration, offers: u8) -> Vec<(u8, String)> {
        let verdict = self.apply("a", Command::Announce { lease: LEASE, peer, offers });
        let Verdict::Swarm { recipients, .. } = verdict else { panic!("{verdict:?}") };
        let mut selected: Vec<_> = recipients.iter().map(|it| (it.peer_id.0[0], it.node.to_string())).collect();
        selected.sort();
        selected
    }

    /// Returns seeders, leechers and completed downloads.
    fn counts(&mut self) -> [u32; 3] {
        let Verdict::Swarm { counts, .. } = self.apply("a", Command::Count { info_hash: HASH }) else { panic!() };
        let counts = Counts::from(counts);
        [counts.seeders, counts.leechers, counts.completed]
    }
}

#[test]
fn selects_other_peers_but_no_seeders_for_a_seeder() {
    let mut it = Fixture::new();
    it.register("b", LEASE, &[seeder(1), leecher(2)]);
    assert_eq!(it.announce(leecher(3), 10), [(1, "b".into()), (2, "b".into())]);
    assert_eq!(it.announce(leecher(3), 1).len(), 1);
    assert_eq!(it.announce(seeder(3), 10), [(2, "b".into())]);
    assert_eq!(it.counts(), [2, 1, 1]);
}

#[test]
fn prefers_peers_that_still_answer() {
    let mut it = Fixture::new();
    it.announce(leecher(1), 0);
    for _ in 0..ANSWERS_PER_ANNOUNCE {
        it.announce(seeder(9), 1);
    }
    it.announce(leecher(2), 0);
    for _ in 0..ANSWERS_PER_ANNOUNCE {
        assert_eq!(it.announce(seeder(9), 1), [(2, "a".into())]);
    }
    assert_eq!(it.announce(seeder(9), 2).len(), 2, "a browser would still answer");
    it.announce(leecher(1), 0);
    assert_eq!(it.announce(seeder(9), 1), [(1, "a".into())]);
}

#[test]
fn peer_id_belongs_to_its_first_socket() {
    let mut it = Fixture::new();
    it.announce(seeder(1), 0);
    for (node, socket) in [("a", 2), ("b", 1), ("b", 2)] {
        let peer = Registration { socket: SocketId(socket), since: 200, ..leecher(1) };
        assert!(matches!(it.apply(node, Command::Announce { lease: LEASE, peer, offers: 1 }), Verdict::PeerIdInUse));
        it.apply(node, Command::Remove { lease: LEASE, peers: vec![peer] });
        it.register(node, LEASE, &[peer]);
        assert_eq!(it.counts(), [1, 0, 0]);
    }
    it.apply("a", Command::Remove { lease: LEASE, peers: vec![seeder(1)] });
    assert_eq!(it.counts(), [0, 0, 0]);
}

#[test]
fn earlier_peer_regains_its_id_at_a_new_owner() {
    let mut it = Fixture::new();
    it.register("a", LEASE, &[Registration { since: 200, ..leecher(1) }]);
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
    it.now = LEASE_TTL;
    it.apply("a", Command::Renew { lease: LEASE });
    it.swarms.expire(it.now);
    assert_eq!(it.counts(), [1, 1, 0]);
    it.swarms.expire(LEASE_TTL + EXPIRY_INTERVAL);
    assert_eq!(it.counts(), [0, 1, 0]);
    assert!(matches!(it.apply("b", Command::Renew { lease: LEASE }), Verdict::UnknownLease));
    it.swarms.expire(3 * LEASE_TTL);
    assert!(it.swarms.partitions.is_empty());
}
