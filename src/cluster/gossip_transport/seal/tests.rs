use std::collections::HashSet;

use proptest::prelude::*;
use tidings_common::clock::Now;
use tidings_common::frozen::Format;

use super::*;

#[derive(Default)]
struct ManualClock(Mutex<Now>);

impl Clock for ManualClock {
    fn now(&self) -> Now {
        *self.0.lock()
    }
}

const WALL: u64 = 1_700_000_000_000;

fn at(wall_millis: u64) -> Arc<ManualClock> {
    Arc::new(ManualClock(Mutex::new(Now { uptime: Uptime::ZERO, wall_millis })))
}

fn ring(keys: &[u8]) -> KeyRing {
    let text: Vec<_> = keys.iter().map(|key| hex::encode([*key; 32])).collect();
    KeyRing::parse(text.join("\n").as_bytes(), std::path::Path::new("keys")).unwrap()
}

fn seal(cluster: &str, keys: &[u8]) -> Seal {
    Seal::new(cluster, "b".into(), Arc::new(ArcSwap::from_pointee(ring(keys))), at(WALL))
}

fn from() -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 1], 7071))
}

#[test]
fn sealed_datagram_opens_once() {
    let ours = seal("c", &[1]);
    let theirs = seal("c", &[1]);
    let datagram = ours.seal(b"hello").unwrap();
    assert_eq!(theirs.open(&datagram, from()).unwrap(), b"hello");
    assert_eq!(theirs.open(&datagram, from()), Err(OpenError::Replayed));
    assert_eq!(ours.open(&datagram, from()), Err(OpenError::Own));
    assert_eq!(theirs.counts(), SealCounts { opened: 1, replayed: 1, ..Default::default() });
    assert!(ours.seal(&vec![0; MAX_PAYLOAD + 1]).is_none());
    let longest =
        Seal::new("c", "b".repeat(MAX_ID).as_str().into(), Arc::new(ArcSwap::from_pointee(ring(&[1]))), at(WALL));
    assert_eq!(longest.seal(&vec![0; MAX_PAYLOAD]).unwrap().len(), MAX_DATAGRAM);
}

#[test]
fn rejects_wrong_key_or_cluster() {
    let ours = seal("c", &[1, 2]);
    for (cluster, keys) in [("c", &[3][..]), ("d", &[1]), ("", &[1]), ("c", &[3, 1])] {
        let datagram = seal(cluster, keys).seal(b"x").unwrap();
        assert_eq!(ours.open(&datagram, from()), Err(OpenError::BadKeyOrCluster), "{cluster} {keys:?}");
    }
    assert!(ours.open(&seal("c", &[2, 3]).seal(b"x").unwrap(), from()).is_ok(), "the second key opens");
}

#[test]
fn tells_a_newer_member_from_noise() {
    let ours = seal("c", &[1]);
    let nonce = [9; NONCE_LEN];
    let newer = |key: u8| {
        let message = Payload { msg: &[0; 100], aad: &[VERSION + 1, b'c'] };
        let sealed = cipher(&[key; 32]).encrypt(&nonce.into(), message).unwrap();
        [&[VERSION + 1][..], &nonce, &sealed].concat()
    };
    assert_eq!(ours.open(&newer(1), from()), Err(OpenError::Version(VERSION + 1)));
    assert_eq!(ours.open(&newer(2), from()), Err(OpenError::Malformed));
    assert_eq!(ours.counts(), SealCounts { malformed: 2, ..Default::default() });
}

#[test]
fn rejects_control_characters_in_node_id() {
    let keys = Arc::new(ArcSwap::from_pointee(ring(&[1])));
    for (name, expected) in [("a\nb", Err(OpenError::Malformed)), ("a-b", Ok(b"x".to_vec()))] {
        let datagram = Seal::new("c", name.into(), keys.clone(), at(WALL)).seal(b"x").unwrap();
        assert_eq!(seal("c", &[1]).open(&datagram, from()), expected, "{name:?}");
    }
}

#[test]
fn detects_bit_flips_and_truncation() {
    let ours = seal("c", &[1]);
    let theirs = seal("c", &[1]);
    let datagram = theirs.seal(b"hello").unwrap();
    for bit in 0..datagram.len() * 8 {
        let mut changed = datagram.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(ours.open(&changed, from()).is_err(), "bit {bit}");
    }
    for end in 0..datagram.len() {
        assert!(ours.open(&datagram[..end], from()).is_err(), "cut to {end}");
    }
    assert!(ours.open(&datagram, from()).is_ok(), "tampered copies must not consume the counter");
}

#[test]
fn rejects_timestamps_beyond_max_skew() {
    let keys = Arc::new(ArcSwap::from_pointee(ring(&[1])));
    for (wall, accepted) in
        [(WALL, true), (WALL - 60_000, true), (WALL + 60_000, true), (WALL - 61_000, false), (0, false)]
    {
        let datagram = Seal::new("c", "b".into(), keys.clone(), at(wall)).seal(b"x").unwrap();
        let opened = seal("c", &[1]).open(&datagram, from());
        assert_eq!(opened.is_ok(), accepted, "{wall}");
        assert!(accepted || matches!(opened, Err(OpenError::TooOld { .. })), "{wall}");
    }
    // A timestamp far in the future, sent to a node with an empty replay table.
    let datagram = Seal::new("c", "b".into(), keys, at(u64::MAX)).seal(b"x").unwrap();
    let ours = seal("c", &[1]);
    assert!(matches!(ours.open(&datagram, from()), Err(OpenError::TooOld { .. })));
    assert!(ours.clocks().readings(Uptime::ZERO)[0].exceeds_max_skew(), "the offset is still measured");
}

#[test]
fn key_rotation_loses_no_datagram() {
    let keys = [(); 2].map(|()| Arc::new(ArcSwap::from_pointee(ring(&[1]))));
    let nodes = keys.clone().map(|keys| Seal::new("c", "b".into(), keys, at(WALL)));
    let talk = |when: &str| {
        for (sender, receiver) in [(0, 1), (1, 0)] {
            let datagram = nodes[sender].seal(b"x").unwrap();
            assert!(nodes[receiver].open(&datagram, from()).is_ok(), "{when}, {sender} to {receiver}");
        }
    };
    // Nodes apply each rotation step at different times.
    for step in [&[1, 2][..], &[2, 1], &[2]] {
        for node in &keys {
            node.store(Arc::new(ring(step)));
            talk(&format!("{step:?}"));
        }
    }
    let old = seal("c", &[1]).seal(b"x").unwrap();
    assert_eq!(nodes[0].open(&old, from()), Err(OpenError::BadKeyOrCluster));
}

#[test]
fn rate_limits_logs_per_reason() {
    let clock = at(WALL);
    let ours = Seal::new("c", "b".into(), Arc::new(ArcSwap::from_pointee(ring(&[1]))), clock.clone());
    let lines = Lines::default();
    tracing::subscriber::with_default(lines.clone(), || {
        for _ in 0..100 {
            let _ = ours.open(b"junk", from());
            let _ = ours.open(&[VERSION; 100], from());
            let _ = ours.open(&ours.seal(b"never logged").unwrap(), from());
        }
        assert_eq!(lines.count(), 2);
        clock.0.lock().uptime += LOG_INTERVAL - Duration::from_millis(1);
        let _ = ours.open(b"junk", from());
        assert_eq!(lines.count(), 2);
        clock.0.lock().uptime += Duration::from_millis(1);
        let _ = ours.open(b"junk", from());
        assert_eq!(lines.count(), 3);
    });
    assert_eq!(ours.counts(), SealCounts { malformed: 102, bad_key_or_cluster: 100, own: 100, ..Default::default() });
}

/// Counts log lines.
#[derive(Clone, Default)]
struct Lines(Arc<AtomicU64>);

impl Lines {
    fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl tracing::Subscriber for Lines {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }
    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn event(&self, _: &tracing::Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

proptest! {
    // Ciphers are slow without optimisation.
    #![proptest_config(ProptestConfig { cases: 48, ..crate::proptest_config() })]

    #[test]
    fn rejects_random_datagrams(mut datagram in prop::collection::vec(any::<u8>(), 0..200), versioned: bool) {
        if let (true, Some(first)) = (versioned, datagram.first_mut()) {
            *first = VERSION;
        }
        prop_assert!(seal("c", &[1]).open(&datagram, from()).is_err());
    }

    #[test]
    fn reordered_datagrams_open_once(order in prop::collection::vec(0usize..50, 1..200)) {
        let (ours, theirs) = (seal("c", &[1]), seal("c", &[1]));
        let datagrams: Vec<_> = (0..50u8).map(|at| theirs.seal(&[at]).unwrap()).collect();
        let mut seen = HashSet::new();
        for at in order {
            let expected = if seen.insert(at) { Ok(vec![at as u8]) } else { Err(OpenError::Replayed) };
            prop_assert_eq!(ours.open(&datagrams[at], from()), expected);
        }
    }
}

#[test]
fn frozen_datagrams() {
    let format = Format::new("gossip", VERSION);
    let keys = Arc::new(ArcSwap::from_pointee(KeyRing::insecure("tidings")));
    for (file, is_established, is_starved) in [("established.bin", true, false), ("starved.bin", false, true)] {
        let sender = Seal::with_session("tidings", "eu-1".into(), keys.clone(), at(WALL), 0x0102_0304_0506_0708);
        sender.clocks.set_established(is_established);
        sender.clocks.set_starved(is_starved);
        format.assert_unchanged(file, sender.seal_with_nonce(b"gossip", [9; NONCE_LEN]).unwrap());
        for sample in format.samples(file) {
            let receiver = Seal::new("tidings", "eu-2".into(), keys.clone(), at(WALL));
            assert_eq!(receiver.open(&sample.bytes, from()).unwrap(), b"gossip");
        }
    }
}
