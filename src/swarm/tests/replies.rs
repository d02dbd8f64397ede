//! Whether the peers of a reply work, in swarms with dead, late, invented and unreachable ones.

use std::ops::Range;

use tidings_protocol::private::UserClient;

use super::hosts::at;
use super::*;

const MINUTE: u64 = 60;
/// The host of the client that asks.
const CLIENT: u32 = 60_000;

/// One swarm with the default lifetime of peers.
struct Swarm<F: AddressFamily>(Tracker<F>);

/// Returns a peer that has a prefix to itself.
fn host(number: u32) -> PeerAddr {
    at::<V4>(number, 6881)
}

fn hosts(numbers: Range<u32>) -> Vec<PeerAddr> {
    numbers.map(host).collect()
}

fn count(reply: &[PeerAddr], among: &[PeerAddr]) -> usize {
    among.iter().filter(|peer| reply.contains(peer)).count()
}

impl<F: AddressFamily> Swarm<F> {
    fn new() -> Self {
        let mut tracker = Tracker::new();
        tracker.store.set_ttl(3600);
        Self(tracker)
    }

    /// In private mode, each peer is a user.
    fn key(peer: PeerAddr) -> F::Key {
        let user = keyed_hash().hash(format!("{peer:?}").as_bytes()) as u32;
        F::key_of(peer, F::LAYOUT.has_user().then_some(UserClient { user, client: 0 })).unwrap()
    }

    fn join(&mut self, peers: &[PeerAddr], role: Role) {
        for peer in peers {
            self.0.apply(0, Self::key(*peer), Event::Started, role == Role::Seeder);
        }
    }

    fn wait(&mut self, seconds: u64) {
        self.0.now += seconds;
    }

    fn serve(&mut self, announce: Announce) -> Reply {
        self.0.serve(&announce, Self::key(announce.peer)).1
    }

    /// Returns the entries of the reply in order, with any repetitions.
    fn peers(&mut self, announce: Announce) -> Vec<PeerAddr> {
        self.serve(announce).peers.as_chunks().0.iter().map(|entry| V4::peer(*entry)).collect()
    }

    fn peers_of_returning_seeder(&mut self, num_want: u16) -> Vec<PeerAddr> {
        self.join(&[host(CLIENT)], Role::Seeder);
        self.peers(seeder_announces(num_want))
    }
}

fn leecher_starts(num_want: u16) -> Announce {
    Announce { num_want, ..announce(0, host(CLIENT), Event::Started, false) }
}

fn seeder_announces(num_want: u16) -> Announce {
    Announce { num_want, ..announce(0, host(CLIENT), Event::None, true) }
}

#[test]
fn every_reply_has_some_of_the_peers_that_arrived_last() {
    let mut swarm = Swarm::<V4>::new();
    let live = hosts(950..1000);
    swarm.join(&hosts(0..950), Role::Seeder);
    swarm.join(&live, Role::Seeder);
    for _ in 0..100 {
        assert!(count(&swarm.peers(leecher_starts(200)), &live) > 0);
    }
}

fn check_live_first<F: AddressFamily>() {
    for live_seeders in [1, 10, 25, 50] {
        let mut swarm = Swarm::<F>::new();
        swarm.join(&hosts(0..700), Role::Seeder);
        swarm.join(&hosts(700..950), Role::Leecher);
        swarm.wait(36 * MINUTE);
        let live = hosts(950..1000);
        swarm.join(&live[..live_seeders], Role::Seeder);
        swarm.join(&live[live_seeders..], Role::Leecher);
        for _ in 0..20 {
            let reply = swarm.peers(leecher_starts(50));
            assert_eq!([reply.len(), count(&reply[..49], &live)], [50, 49], "with {live_seeders} seeders");
        }
    }
}

#[test]
fn live_peers_come_before_overdue_ones() {
    check_live_first::<V4>();
    check_live_first::<UserV4>();
}

#[test]
fn few_live_peers_are_found_among_thousands() {
    let mut swarm = Swarm::<V4>::new();
    swarm.join(&hosts(0..3000), Role::Seeder);
    swarm.wait(36 * MINUTE);
    let live = hosts(3000..3010);
    swarm.join(&live, Role::Seeder);
    let reply = swarm.peers(leecher_starts(200));
    assert_eq!([reply.len(), count(&reply[..10], &live)], [200, 10]);
}

/// Each minute, ten peers arrive, which download for 20 minutes and seed for 100. Seven of them leave without a word.
#[test]
fn steady_churn_leaves_few_vanished_peers_in_a_reply() {
    let mut swarm = Swarm::<V4>::new();
    let mut vanished = 0;
    for minute in 0..300u32 {
        for number in 0..10 * (minute + 1) {
            let (event, seeder) = match minute - number / 10 {
                0 => (Event::Started, false),
                20 => (Event::Completed, true),
                50 | 80 | 110 => (Event::None, true),
                120 if number % 10 < 3 => (Event::Stopped, true),
                _ => continue,
            };
            swarm.0.apply(0, V4::key(host(number)).unwrap(), event, seeder);
        }
        if minute >= 200 {
            vanished += count(&swarm.peers(leecher_starts(50)), &hosts(0..10 * (minute - 119)));
        }
        swarm.wait(MINUTE);
    }
    // A random choice among all peers of the last hour gives 13 %.
    assert!(vanished <= 5000 * 825 / 10_000, "{vanished} of 5,000");
}

#[test]
fn late_seeder_is_found_among_live_leechers_and_invented_seeders() {
    let mut swarm = Swarm::<V4>::new();
    let late = hosts(0..1);
    swarm.join(&late, Role::Seeder);
    swarm.wait(50 * MINUTE);
    swarm.join(&hosts(1..1000), Role::Leecher);
    assert_eq!(count(&swarm.peers(leecher_starts(50)), &late), 1);
    swarm.join(&Vec::from_iter((2..202).map(|port| at::<V4>(2000, port))), Role::Seeder);
    assert_eq!(count(&swarm.peers(leecher_starts(50)), &late), 1);
}

#[test]
fn seeder_gets_every_leecher_however_many_seeders_are_dead_or_invented() {
    let invented = Vec::from_iter((2..1002).map(|port| at::<V4>(5000, port)));
    let leechers = hosts(0..190);
    let mut swarm = Swarm::<V4>::new();
    swarm.join(&hosts(1000..3000), Role::Seeder);
    // Half of the leechers are late.
    swarm.join(&leechers[..95], Role::Leecher);
    swarm.wait(36 * MINUTE);
    swarm.join(&leechers[95..], Role::Leecher);
    assert_eq!(count(&swarm.peers_of_returning_seeder(200), &leechers), 190);
    swarm.join(&invented, Role::Seeder);
    assert_eq!(count(&swarm.peers_of_returning_seeder(200), &leechers), 190);
}

#[test]
fn seeder_behind_nat_gets_every_leecher_of_an_ordinary_swarm() {
    for (seeders, leechers, num_want) in [(40, 40, 50), (99, 100, 200), (1000, 40, 200)] {
        let mut swarm = Swarm::<V4>::new();
        let leechers = hosts(0..leechers);
        swarm.join(&leechers, Role::Leecher);
        swarm.join(&hosts(1000..1000 + seeders), Role::Seeder);
        assert_eq!(count(&swarm.peers_of_returning_seeder(num_want), &leechers), leechers.len());
    }
}

#[test]
fn leecher_that_has_stalled_gets_all_that_it_asks_for() {
    let mut swarm = Swarm::<V4>::new();
    swarm.join(&hosts(0..301), Role::Seeder);
    swarm.serve(leecher_starts(200));
    swarm.wait(30 * MINUTE);
    assert_eq!(swarm.peers(Announce { event: Event::None, has_downloaded: true, ..leecher_starts(200) }).len(), 200);
}

/// aria2 says `started` with a magnet link, and rqbit sends no event.
#[test]
fn newcomer_with_nothing_left_is_served_as_a_leecher_until_it_returns() {
    for event in [Event::Started, Event::None] {
        let mut swarm = Swarm::<V4>::new();
        let seeders = hosts(0..100);
        swarm.join(&seeders, Role::Seeder);
        let announce = Announce { event, has_downloaded: false, ..seeder_announces(50) };
        assert_eq!(count(&swarm.peers(announce), &seeders), 50);
        assert_eq!(count(&swarm.peers(Announce { event: Event::None, ..announce }), &seeders), 10);
        swarm.join(&hosts(100..200), Role::Leecher);
        assert_eq!(count(&swarm.peers(Announce { event: Event::Started, ..announce }), &seeders), 25);
    }
}

#[test]
fn late_seeder_is_in_some_replies_at_every_age() {
    for (live_seeders, num_want) in [(80, 50), (80, 80), (500, 50), (80, 10)] {
        let mut swarm = Swarm::<V4>::new();
        let late = hosts(0..1);
        swarm.join(&late, Role::Seeder);
        swarm.wait(30 * MINUTE);
        swarm.join(&hosts(1..1 + live_seeders), Role::Seeder);
        for _ in 0..5 {
            swarm.wait(5 * MINUTE + 30);
            let replies: usize = (0..500).map(|_| count(&swarm.peers(leecher_starts(num_want)), &late)).sum();
            assert!(replies > 0, "among {live_seeders}, with {num_want} places");
        }
    }
}

#[test]
fn seeder_at_the_clients_own_address_is_its_first_and_last_port() {
    fn check<F: AddressFamily>() {
        let mut swarm = Swarm::<F>::new();
        let seeder = at::<V4>(CLIENT, 7000);
        swarm.join(&[seeder], Role::Seeder);
        swarm.join(&[at::<V4>(CLIENT, 7001)], Role::Leecher);
        let reply = swarm.peers(leecher_starts(50));
        assert_eq!([reply.first(), reply.last()], [Some(&seeder); 2], "{reply:?}");
    }
    check::<V4>();
    check::<UserV4>();
}

#[test]
fn plain_announce_right_after_another_gets_the_same_interval() {
    let mut swarm = Swarm::<V4>::new();
    let mut awaits_after = |seconds, event| {
        swarm.wait(seconds);
        swarm.serve(Announce { event, ..leecher_starts(50) }).awaits_seeder
    };
    assert_eq!([awaits_after(0, Event::Started), awaits_after(1, Event::None)], [true; 2]);
    assert_eq!([awaits_after(120, Event::None), awaits_after(1, Event::None)], [false; 2]);
}

#[test]
fn leecher_that_is_never_stored_gets_the_short_interval_only_at_its_start() {
    let mut swarm = Swarm::<V4>::new();
    let start = Announce { peer: at::<V4>(CLIENT, 1), ..leecher_starts(50) };
    assert!(swarm.serve(start).awaits_seeder);
    swarm.wait(2 * MINUTE);
    assert!(!swarm.serve(Announce { event: Event::None, ..start }).awaits_seeder);
}

fn check_shared_address<F: AddressFamily>() {
    let seeder = at::<V4>(0, 6881);
    for (neighbours, others, lateness) in [(1, 0, 0), (3, 0, 0), (3, 20, 0), (200, 300, 0), (3, 20, 50 * MINUTE)] {
        let mut swarm = Swarm::<F>::new();
        swarm.join(&[seeder], Role::Seeder);
        swarm.wait(lateness);
        swarm.join(&Vec::from_iter((0..neighbours).map(|port| at::<V4>(0, 7000 + port))), Role::Leecher);
        swarm.join(&hosts(1..1 + others), Role::Leecher);
        for _ in 0..20 {
            let mut reply = swarm.peers(leecher_starts(50));
            assert!(reply.len() <= 50);
            reply.retain(|peer| peer.ip() == seeder.ip());
            assert_eq!([reply.first(), reply.last()], [Some(&seeder); 2], "{reply:?}");
        }
    }
}

#[test]
fn seeder_is_the_first_and_the_last_port_of_its_address() {
    check_shared_address::<V4>();
    check_shared_address::<UserV4>();
}

#[test]
fn each_late_seeder_precedes_the_leecher_at_its_address() {
    let mut swarm = Swarm::<V4>::new();
    swarm.join(&hosts(0..5), Role::Seeder);
    swarm.wait(50 * MINUTE);
    swarm.join(&Vec::from_iter((0..5).map(|number| at::<V4>(number, 7000))), Role::Leecher);
    for _ in 0..20 {
        assert_eq!(count(&swarm.peers(leecher_starts(50))[..5], &hosts(0..5)), 5);
    }
}

#[test]
fn leecher_awaits_a_seeder_that_it_can_use() {
    let awaits = |ip: [u8; 4], lateness| {
        let mut swarm = Swarm::<V4>::new();
        swarm.join(&[PeerAddr::new(ip.into(), 6881)], Role::Seeder);
        swarm.wait(lateness);
        swarm.serve(leecher_starts(50)).awaits_seeder
    };
    assert!(!awaits([198, 51, 100, 1], 33 * MINUTE));
    assert!(awaits([198, 51, 100, 1], 36 * MINUTE));
    assert!(awaits([127, 0, 0, 1], 0));
    assert!(awaits([10, 0, 0, 1], 0));
    assert!(!Swarm::<UserV4>::new().serve(leecher_starts(50)).awaits_seeder);
}

#[test]
fn client_that_always_says_started_gets_the_short_interval_only_once_in_a_row() {
    let mut swarm = Swarm::<V4>::new();
    let mut awaits_after = |seconds, event| {
        swarm.wait(seconds);
        swarm.serve(Announce { event, ..leecher_starts(50) }).awaits_seeder
    };
    // One start at five URLs, and retransmissions as in BEP 15.
    assert_eq!([0, 0, 0, 1, 10, 15, 30, 60].map(|seconds| awaits_after(seconds, Event::Started)), [true; 8]);
    assert_eq!([90, 150].map(|seconds| awaits_after(seconds, Event::Started)), [false; 2]);
    // Restarts, after a crash and after a stop.
    assert!(awaits_after(5 * MINUTE, Event::Started));
    awaits_after(0, Event::Stopped);
    assert!(awaits_after(120, Event::Started));
}

#[test]
fn other_family_takes_no_place_from_the_clients_own() {
    let mut ipv4 = Swarm::<V4>::new();
    let mut ipv6 = Swarm::<V6>::new();
    ipv4.join(&hosts(0..100), Role::Leecher);
    ipv6.join(&Vec::from_iter((0..100).map(|number| at::<V6>(number, 6881))), Role::Seeder);
    let swarm = keyed_hash().swarm_key(info_hash(0));
    let now = ipv4.0.now();
    let requester = |peer, role, stage| Requester { peer, client: None, role, stage, want: 50, random: 7 };

    for (role, stage, expected) in [(Role::Leecher, Stage::Starting, 10), (Role::Seeder, Stage::Returning, 4)] {
        let mut reply = Reply::default();
        ipv4.0.store.reply(Some(&mut ipv6.0.store), &swarm, &requester(host(CLIENT), role, stage), now, &mut reply);
        assert_eq!([reply.peers.len() / 6, reply.other_peers.len() / 18], [50, expected]);
        assert_eq!(reply.awaits_seeder, role == Role::Leecher, "the client probably cannot reach those seeders");
    }

    let mut reply = Reply::default();
    let over_ipv6 = requester(at::<V6>(CLIENT, 6881), Role::Leecher, Stage::Starting);
    ipv6.0.store.reply(Some(&mut ipv4.0.store), &swarm, &over_ipv6, now, &mut reply);
    assert_eq!([reply.peers.len() / 18, reply.other_peers.len() / 6], [50, 50]);
}

/// A client with a magnet link looks like a seeder (trap 25).
#[test]
fn repeated_leecher_does_not_displace_the_only_seeder() {
    let mut swarm = Swarm::<V4>::new();
    let seeder = [at::<V4>(0, 6881)];
    swarm.join(&seeder, Role::Seeder);
    swarm.join(&[at::<V4>(0, 7000)], Role::Leecher);
    swarm.join(&hosts(1..60), Role::Leecher);
    for _ in 0..20 {
        assert_eq!(count(&swarm.peers_of_returning_seeder(50), &seeder), 1);
    }
}
