//! The shares of hosts, prefixes and users in a reply.

use std::collections::HashMap;

use tidings_protocol::private::UserClient;

use super::hosts::at;
use super::*;

/// Gives the address of each peer of a flood.
type Flood = fn(u16) -> PeerAddr;

/// The ports of one host.
fn one_host<F: AddressFamily>(number: u16) -> PeerAddr {
    at::<F>(0, number)
}

/// The hosts of one prefix.
fn one_prefix<F: AddressFamily>(number: u16) -> PeerAddr {
    let ip: IpAddr = match at::<F>(0, 0).ip() {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() + u32::from(number % 256)).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() + (u128::from(number) << 64)).into(),
    };
    PeerAddr::new(ip, number)
}

/// Returns peers with a prefix each.
fn honest<F: AddressFamily>(count: u32) -> Vec<PeerAddr> {
    (1..=count).map(|host| at::<F>(host, 80)).collect()
}

fn flood(flood: Flood, count: u16) -> Vec<PeerAddr> {
    (2..count + 2).map(flood).collect()
}

fn count(reply: &[PeerAddr], among: &[PeerAddr]) -> usize {
    reply.iter().filter(|peer| among.contains(peer)).count()
}

impl<F: AddressFamily> Tracker<F> {
    fn of(groups: &[(&[PeerAddr], Role)]) -> Self {
        let mut tracker = Self::new();
        for (peers, role) in groups {
            for peer in *peers {
                tracker.apply(0, F::key(*peer).unwrap(), Event::Started, *role == Role::Seeder);
            }
        }
        tracker
    }

    /// Returns the reply to a leecher.
    fn reply(&mut self, requester: F::Key, want: usize) -> Vec<PeerAddr> {
        let announce = Announce { num_want: want as u16, ..announce(0, F::peer(requester), Event::Started, false) };
        let compact = self.serve(&announce, requester).1.peers;
        match F::FAMILY {
            Family::V4 => keys::<V4>(&compact).into_iter().map(V4::peer).collect(),
            Family::V6 => keys::<V6>(&compact).into_iter().map(V6::peer).collect(),
        }
    }

    fn reply_to_outsider(&mut self, want: usize) -> Vec<PeerAddr> {
        self.reply(F::key(at::<F>(50_000, 80)).unwrap(), want)
    }
}

fn check_shares<F: AddressFamily>() {
    for (source, is_one_host) in [(one_host::<F> as Flood, true), (one_prefix::<F>, false)] {
        for (hostile, others) in [(600, 60), (2_000, 60), (600, 1), (600, 20), (20, 10), (8, 45), (600, 300)] {
            let hostile = flood(source, hostile);
            let others = honest::<F>(others);
            for hostile_role in [Role::Seeder, Role::Leecher] {
                for other_role in [Role::Seeder, Role::Leecher] {
                    let mut tracker = Tracker::<F>::of(&[(&hostile, hostile_role), (&others, other_role)]);
                    for want in [2, 5, 10, 19, 25, 50, 200].repeat(8) {
                        let reply = tracker.reply_to_outsider(want);
                        let case = format!("{want} of {} and {}", hostile.len(), others.len());
                        let total = hostile.len() + others.len();
                        let stored = tracker.store.records(&info_hash(0)).len();
                        if is_one_host && stored > want + 1 {
                            let places = others.len().max(want / 10);
                            assert_eq!(reply.len(), want.min(others.len() + places).min(total), "{case}");
                        } else {
                            assert_eq!(reply.len(), want.min(total), "{case}");
                        }
                        assert!(count(&reply, &others) >= others.len().min(want - (want / 10).max(1)), "{case}");
                    }
                }
            }
        }
    }
}

#[test]
fn host_or_prefix_gets_a_tenth_while_there_are_others() {
    check_shares::<V4>();
    check_shares::<V6>();
}

#[test]
fn neighbours_of_a_flooding_host_come_before_it() {
    let hostile = flood(one_host::<V4>, 600);
    let neighbours = flood(one_prefix::<V4>, 60);
    let mut tracker = Tracker::<V4>::of(&[(&hostile, Role::Seeder), (&neighbours, Role::Seeder)]);
    for _ in 0..100 {
        assert!(count(&tracker.reply_to_outsider(50), &neighbours) >= 45);
    }
}

#[test]
fn flood_neither_favours_nor_hides_the_peers_around_it() {
    let hostile = flood(one_host::<V4>, 1_500);
    let others = honest::<V4>(500);
    let (before, behind) = others.split_at(250);
    let mut tracker = Tracker::<V4>::of(&[(before, Role::Leecher), (&hostile, Role::Leecher), (behind, Role::Leecher)]);
    let mut times: HashMap<PeerAddr, usize> = HashMap::new();
    for _ in 0..3_000 {
        for peer in tracker.reply_to_outsider(50) {
            *times.entry(peer).or_default() += 1;
        }
    }
    for peer in others {
        assert!((180..400).contains(&times[&peer]), "{peer:?}: {} times, expected about 275", times[&peer]);
    }
}

#[test]
fn classroom_gets_full_replies_with_its_seeder() {
    let classroom = flood(one_host::<V6>, 256);
    let seeder = [at::<V6>(0, 1_000)];
    let hostile: Vec<_> = (2..602).map(|port| at::<V6>(1, port)).collect();
    for hostile in [&[], &hostile[..]] {
        let mut tracker =
            Tracker::<V6>::of(&[(&classroom, Role::Leecher), (hostile, Role::Seeder), (&seeder, Role::Seeder)]);
        for machine in &classroom {
            let reply = tracker.reply(V6::key(*machine).unwrap(), 50);
            assert_eq!((reply.len(), count(&reply, &seeder)), (50, 1));
        }
    }
}

#[test]
fn user_gets_three_places_from_any_addresses() {
    let key = |peer, user, client| UserV4::key_of(peer, Some(UserClient { user, client })).unwrap();
    let mut tracker = Tracker::<UserV4>::new();
    let hostile = honest::<V4>(64);
    for (client, peer) in (0..).zip(&hostile) {
        tracker.apply(0, key(*peer, 1, client), Event::Started, true);
    }
    // The others share one address.
    for port in 2..62 {
        tracker.apply(0, key(at::<V4>(0, port), port.into(), 0), Event::Started, true);
    }
    for _ in 0..100 {
        let reply = tracker.reply(key(at::<V4>(100, 80), 100, 0), 50);
        assert_eq!((reply.len(), count(&reply, &hostile)), (50, 3));
    }
}

#[test]
fn others_get_the_seeder_of_a_user_whose_own_clients_get_all() {
    let key = |peer, user, client| UserV4::key_of(peer, Some(UserClient { user, client })).unwrap();
    let mut tracker = Tracker::<UserV4>::new();
    let machines = honest::<V4>(8);
    for (client, peer) in (0..).zip(&machines) {
        tracker.apply(0, key(*peer, 1, client), Event::Started, client == 7);
    }
    for _ in 0..20 {
        let reply = tracker.reply(key(at::<V4>(100, 80), 2, 0), 50);
        assert_eq!((reply.len(), count(&reply, &machines[7..])), (3, 1));
        assert_eq!(count(&tracker.reply(key(machines[0], 1, 0), 50), &machines), 7);
    }
}

#[test]
fn flood_of_seeders_does_not_hide_the_real_one_from_a_magnet_link() {
    let real = honest::<V4>(1);
    let mut tracker = Tracker::<V4>::of(&[(&flood(one_host::<V4>, 600), Role::Seeder), (&real, Role::Seeder)]);
    for _ in 0..100 {
        let (_, returned) = tracker.announce(0, 1, Event::Started, true, 50);
        assert!(returned.contains(&V4::key(real[0]).unwrap()));
    }
}
