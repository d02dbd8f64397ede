//! Per-host limits.

use super::*;

/// The peer at a port of a host.
fn at<F: AddressFamily>(host: u32, port: u16) -> PeerAddr {
    let ip: IpAddr = match F::FAMILY {
        Family::V4 => Ipv4Addr::from_bits(0xC600_0000 + host).into(),
        // Each port gets its own address within the /64.
        Family::V6 => Ipv6Addr::from_bits((0x2001_0DB8 << 32 | u128::from(host)) << 64 | u128::from(port)).into(),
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
        let (info_hash, key) = (info_hash(swarm), F::key(peer).unwrap());
        let announce = Announce { info_hash, peer, event, seeder: false, num_want: 0 };
        let (hash, time) = (keyed_hash().info_hash(&info_hash), self.clock.tick(self.now * 1000));
        self.store.announce(hash, &announce, key, self.now(), time);
        self.store.records(&info_hash).iter().any(|record| record.key == key)
    }

    /// Number of records in the node-wide host sketch.
    fn counted(&self) -> usize {
        self.store.quota().hosts.as_ref().unwrap().total()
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
        let stored = (1..=1_000).filter(|port| tracker.stores(0, at::<F>(0, *port), Event::None)).count();
        let min = if others < 32 { 128 } else { 64 };
        assert!((min..=128).contains(&stored), "{stored} beside {others} other hosts");
        assert_eq!(tracker.store.totals().refused_hosts, 1_000 - stored as u64);
        // Known peers and other hosts are unaffected.
        assert!((1..=64).all(|port| tracker.stores(0, at::<F>(0, port), Event::None)));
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
    let (mut steps, mut before) = (1, tracker.held());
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
    assert!((1..=20).all(|port| tracker.stores(0, at::<V4>(0, port), Event::None)));
    assert_eq!(tracker.store.clear(), 20);
    assert_eq!((tracker.counted(), tracker.store.len()), (0, 0));
    assert!(tracker.stores(0, at::<V4>(0, 1), Event::None), "a cleared store accepts peers");
}
