//! The allowances of hosts and prefixes.

use tidings_protocol::LocalNetworks;

use super::*;

/// The peer at a port of a host, which has a prefix to itself.
pub(super) fn at<F: AddressFamily>(host: u32, port: u16) -> PeerAddr {
    let ip: IpAddr = match F::FAMILY {
        Family::V4 => Ipv4Addr::from_bits(0xC600_0000 + (host << 8)).into(),
        // Each port gets its own address within the /64.
        Family::V6 => Ipv6Addr::from_bits((0x2001_0DB8 << 32 | u128::from(host) << 16) << 64 | u128::from(port)).into(),
    };
    PeerAddr::new(ip, port)
}

impl<F: AddressFamily> Tracker<F> {
    fn with_host_caps(in_swarm: usize, in_node: usize) -> Self {
        let quota = Quota::new(usize::MAX, usize::MAX, usize::MAX);
        Self::with_quota(Arc::new(quota.with_host_caps(in_swarm, in_node, 1)))
    }

    /// Announces a peer and returns whether it is stored.
    fn stores(&mut self, swarm: u32, peer: PeerAddr, event: Event) -> bool {
        let key = F::key(peer).unwrap();
        self.apply(swarm, key, event, false);
        self.store.records(&info_hash(swarm)).iter().any(|record| record.key == key)
    }

    /// Number of records in the node-wide sketch, which counts each for its host and its prefix.
    fn counted(&self) -> usize {
        self.store.quota().hosts.as_ref().unwrap().total() / 2
    }

    fn held(&self) -> usize {
        (0..self.store.len()).map(|at| self.store.swarm(at).unwrap().2.len()).sum()
    }
}

fn check_swarm_host_limit<F: AddressFamily>() {
    // Covers both the exact scan and the sketch.
    for others in [0, 20, 3_000] {
        let mut tracker = Tracker::<F>::with_host_caps(128, 1_000);
        for host in 1..=others {
            assert!(tracker.stores(0, at::<F>(host, 80), Event::None), "{host} of {others} hosts");
        }
        let stored = (2..1_002).filter(|port| tracker.stores(0, at::<F>(0, *port), Event::None)).count();
        assert_eq!(stored, 128, "beside {others} other hosts");
        assert_eq!(tracker.store.totals().refused_hosts, 1_000 - stored as u64);
        // Known peers and other hosts are unaffected.
        assert!((2..66).all(|port| tracker.stores(0, at::<F>(0, port), Event::None)));
        assert!(tracker.stores(0, at::<F>(10_000, 80), Event::None));
        // The host may have peers in other swarms.
        assert!(tracker.stores(1, at::<F>(0, 80), Event::None));
        // Expiry releases the host's quota.
        tracker.now += u64::from(TTL) + 1;
        tracker.sweep_all();
        assert!(tracker.stores(0, at::<F>(0, 2_000), Event::None));
    }
}

#[test]
fn enforces_host_limit_per_swarm() {
    check_swarm_host_limit::<V4>();
    check_swarm_host_limit::<V6>();
}

#[test]
fn enforces_host_limit_per_node() {
    let mut tracker = Tracker::<V4>::with_host_caps(256, 500);
    let stored = (0..21_000).filter(|number| tracker.stores(*number, at::<V4>(0, 80), Event::None)).count();
    assert_eq!(stored, 500, "one host announced to 21,000 swarms");
    assert_eq!(tracker.store.len(), 500, "rejected announces create no swarms");
    for host in 1..5_000 {
        assert!(tracker.stores(host % 700, at::<V4>(host, 80), Event::None), "host {host}");
    }
    // Both families share one sketch, but their hosts are distinct.
    let mut other = Tracker::<V6>::with_quota(tracker.store.quota().clone());
    assert!(other.stores(0, at::<V6>(0, 80), Event::None));
    assert_eq!(tracker.counted(), 5_500);
    drop(tracker);
    assert_eq!(other.counted(), 1, "dropping a store releases its counts");
}

#[test]
fn loopback_is_exempt_from_swarm_limit() {
    let mut tracker = Tracker::<V4>::with_host_caps(3, 50);
    let here = |port| PeerAddr::new(Ipv4Addr::LOCALHOST.into(), port);
    assert_eq!((1..100).filter(|port| tracker.stores(0, here(*port), Event::None)).count(), 50);
}

#[test]
fn replicated_records_count_but_bypass_limit() {
    let mut tracker = Tracker::<V4>::with_host_caps(3, 1_000);
    for port in 1..=50 {
        let key = V4::key(at::<V4>(0, port)).unwrap();
        let stamp = Stamp::new(HlcTime::from_millis(1), Role::Leecher, false);
        let record = Record { stamp, seen: tracker.now(), key };
        assert!(tracker.store.merge(info_hash(0), record, tracker.now()).kept);
    }
    assert!(!tracker.stores(0, at::<V4>(0, 60), Event::None));
    assert_eq!((tracker.counted(), tracker.store.totals().refused_hosts), (50, 1));
}

#[test]
fn enforces_host_limit_above_16_bits() {
    let mut tracker = Tracker::<V6>::with_host_caps(70_000, usize::MAX);
    let peer = |number: u128| PeerAddr::new(Ipv6Addr::from_bits(0x2001_0DB8 << 96 | number).into(), 80);
    for number in 0..70_000 {
        let stamp = Stamp::new(HlcTime::from_millis(1), Role::Leecher, false);
        let record = Record { stamp, seen: tracker.now(), key: V6::key(peer(number)).unwrap() };
        assert!(tracker.store.merge(info_hash(0), record, tracker.now()).kept);
    }
    assert!(!tracker.stores(0, peer(70_000), Event::None));
}

#[test]
#[ignore = "slow"]
fn drops_large_swarm_in_steps() {
    let mut tracker = Tracker::<V4>::with_host_caps(256, 1_000);
    for host in 0..30_000 {
        let event = if host % 5 == 0 { Event::Stopped } else { Event::None };
        tracker.stores(0, at::<V4>(host, 80), Event::None);
        tracker.stores(0, at::<V4>(host, 80), event);
    }
    let partition = Partition((keyed_hash().info_hash(&info_hash(0)) % 4) as u16);
    let mut steps = 1;
    let mut before = tracker.held();
    while !tracker.store.drop_partition_step(partition, 1_000) {
        let held = tracker.held();
        assert!(before - held <= 8_192 && held == tracker.counted(), "{held} are left of {before}");
        (steps, before) = (steps + 1, held);
    }
    assert_eq!((steps, tracker.store.totals()), (4, Totals::default()));
    assert_eq!(tracker.counted(), 0);
}

#[test]
fn host_counts_do_not_drift() {
    let mut tracker = Tracker::<V4>::with_host_caps(128, 400);
    let mut seed = 1;
    for step in 0..30_000 {
        seed = random(seed);
        let [swarm, host, port, event] = [seed % 40, seed >> 16 & 0xF, seed >> 32 & 0xFF, seed >> 48 & 7];
        let event = if event == 0 { Event::Stopped } else { Event::None };
        // Most go to a swarm that grows large, shrinks, and grows again.
        let swarm = if step % 4 > 0 { 0 } else { swarm as u32 };
        tracker.stores(swarm, at::<V4>(host as u32, port as u16), event);
        match step % 5_000 {
            0 => tracker.now += u64::from(TTL) * 2 / 3,
            4_000 => tracker.now += u64::from(TTL) / 3 + 1,
            1_000 => _ = tracker.store.drop_partition_step(Partition(2), 3),
            _ => _ = tracker.store.sweep(5, tracker.now()),
        }
        if step % 500 == 0 {
            assert_eq!(tracker.counted(), tracker.held(), "step {step}");
        }
    }
    assert!(tracker.store.totals().refused_hosts > 1_000, "{:?}", tracker.store.totals());
    tracker.now += u64::from(TTL) + 1;
    tracker.sweep_all();
    assert_eq!((tracker.counted(), tracker.held()), (0, 0));
    assert!((2..22).all(|port| tracker.stores(0, at::<V4>(0, port), Event::None)));
    assert_eq!(tracker.store.clear(), 20);
    assert_eq!((tracker.counted(), tracker.store.len()), (0, 0));
    assert!(tracker.stores(0, at::<V4>(0, 2), Event::None), "a cleared store accepts peers");
}

/// The peer at a host of one /48.
fn in_prefix(prefix: u16, host: u16) -> PeerAddr {
    PeerAddr::new(Ipv6Addr::new(0x2001, 0xdb8, prefix, host, 0, 0, 0, 1).into(), 80)
}

#[test]
fn prefix_has_four_allowances() {
    let mut tracker = Tracker::<V6>::with_host_caps(128, 1_000);
    assert_eq!((0..2_000).filter(|host| tracker.stores(0, in_prefix(0, *host), Event::None)).count(), 512);
    // The sketch of this swarm cannot tell all of them from the flood.
    assert!((1..3_000).all(|prefix| tracker.stores(0, in_prefix(prefix, 0), Event::None)));
    let stored = (1..9_000).filter(|host| tracker.stores((*host).into(), in_prefix(0, *host), Event::None)).count();
    assert_eq!(512 + stored, 4_000);
}

#[test]
fn largest_consumers_pay_when_room_runs_out() {
    let many = usize::MAX;
    for (max_swarms, max_records, max_per_swarm) in [(900, many, many), (many, 900, many), (many, many, 900)] {
        let quota = Quota::new(max_swarms, max_records, max_per_swarm).with_host_caps(many, many, 1);
        let mut tracker = Tracker::<V6>::with_quota(Arc::new(quota));
        let mut stores = |prefix: u16, host: u16| {
            let swarm = if max_per_swarm == many { u32::from(prefix) << 16 | u32::from(host) } else { 0 };
            tracker.stores(swarm, in_prefix(prefix, host), Event::None)
        };
        let floods = [0, 1].map(|prefix| (0..1_000).filter(|host| stores(prefix, *host)).count());
        assert_eq!(floods, [600, 200]);
        assert!((2..102).all(|prefix| stores(prefix, 0)), "newcomers get the rest");
        assert!(!stores(102, 0));
    }
}

#[test]
fn full_allowance_admits_the_first_seeders() {
    let mut tracker = Tracker::<V6>::with_host_caps(256, 100_000);
    let stores_seeder = |tracker: &mut Tracker<V6>, port| {
        tracker.apply(0, V6::key(at::<V6>(0, port)).unwrap(), Event::Started, true).refused_by.is_none()
    };
    for port in 1..=1_000 {
        tracker.stores(0, at::<V6>(0, port), Event::Started);
        if port % 2 == 0 {
            tracker.stores(0, at::<V6>(0, port), Event::Stopped);
        }
    }
    assert_eq!(tracker.held(), 256);
    for port in 2_000..2_200 {
        assert!(stores_seeder(&mut tracker, port), "restart on port {port}");
        tracker.stores(0, at::<V6>(0, port), Event::Stopped);
    }
    assert_eq!((3_000..4_000).filter(|port| stores_seeder(&mut tracker, *port)).count(), 4);

    // Seeders that turn into leechers cannot grow without bound.
    for port in 3_000..6_000 {
        stores_seeder(&mut tracker, port);
        tracker.stores(0, at::<V6>(0, port), Event::Started);
    }
    assert_eq!(tracker.held(), 2 * 256);
    assert!(tracker.stores(0, PeerAddr::new("2001:db8:0:1::1".parse().unwrap(), 80), Event::Started), "a neighbour");
}

#[test]
fn full_allowance_on_the_node_admits_an_awaited_seeder() {
    let mut tracker = Tracker::<V4>::with_host_caps(256, 100);
    assert_eq!((1..=200).filter(|port| tracker.stores(0, at::<V4>(0, *port), Event::None)).count(), 100);
    let seeder = V4::key(at::<V4>(0, 1_000)).unwrap();
    assert_eq!(tracker.apply(0, seeder, Event::Started, true).refused_by, None);
    assert_eq!(tracker.apply(1, seeder, Event::Started, true).refused_by, Some(Limit::Host));
}

#[test]
fn local_addresses_have_no_common_limit() {
    let local = LocalNetworks::new(["2001:db8::/64".parse().unwrap()]);
    let quota = Quota::new(usize::MAX, usize::MAX, usize::MAX).with_host_caps(256, 1_000, 1).with_local_networks(local);
    let mut tracker = Tracker::<V6>::with_quota(Arc::new(quota));
    assert!((2..5_002).all(|machine| tracker.stores(0, at::<V6>(0, machine), Event::None)));
}
