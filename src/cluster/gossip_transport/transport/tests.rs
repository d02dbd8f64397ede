use chitchat::{ChitchatMessage, ProtocolVersion};
use tidings_common::clock::{Now, SystemClock};
use tokio::time::Instant;

use super::*;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);

fn keys(key: u8) -> Arc<ArcSwap<KeyRing>> {
    Arc::new(ArcSwap::from_pointee(KeyRing::parse(hex::encode([key; 32]).as_bytes(), "".as_ref()).unwrap()))
}

fn transport(cluster: &str, keys: Option<Arc<ArcSwap<KeyRing>>>) -> SealedTransport {
    SealedTransport::new(cluster, "a".into(), keys, Arc::new(SystemClock::start()))
}

async fn open(transport: &SealedTransport) -> (Box<dyn Socket>, SocketAddr) {
    let socket = transport.open(([127, 0, 0, 1], 0).into()).await.unwrap();
    let addr = socket.local_addr().unwrap();
    (socket, addr)
}

fn envelope() -> ChitchatEnvelope {
    ChitchatEnvelope { version: ProtocolVersion::V1, message: ChitchatMessage::BadCluster }
}

/// The sender of the next envelope.
async fn expect_envelope(socket: &mut dyn Socket) -> SocketAddr {
    let outcome = timeout(TEST_TIMEOUT, socket.recv()).await.expect("an envelope").unwrap();
    assert_eq!(outcome.envelope, envelope());
    outcome.from_addr
}

/// Asserts that no envelope arrives for `moment`.
async fn expect_no_envelope(socket: &mut dyn Socket, moment: Duration) {
    let delivered = timeout(moment, socket.recv()).await;
    assert!(delivered.is_err(), "{delivered:?}");
}

/// Drives the socket until a condition holds, asserting that no envelope arrives.
async fn drain_until(socket: &mut dyn Socket, holds: impl Fn() -> bool) {
    let draining = async {
        while !holds() {
            expect_no_envelope(socket, Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, draining).await.expect("all datagrams are counted");
}

#[tokio::test]
async fn delivers_each_envelope_once() {
    let ours = transport("c", Some(keys(1)));
    let theirs = transport("c", Some(keys(1)));
    let (mut sender, from) = open(&ours).await;
    let (mut receiver, to) = open(&theirs).await;
    for _ in 0..20 {
        sender.send(to, envelope()).await.unwrap();
        assert_eq!(expect_envelope(&mut *receiver).await, from, "the sender must not be the relay socket");
    }
    assert_eq!(theirs.counts(), SealCounts { opened: 20, ..Default::default() });
    // A captured datagram is accepted only once.
    let tap = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    sender.send(tap.local_addr().unwrap(), envelope()).await.unwrap();
    let mut buffer = [0; 1000];
    let length = tap.recv(&mut buffer).await.unwrap();
    for _ in 0..5 {
        tap.send_to(&buffer[..length], to).await.unwrap();
    }
    expect_envelope(&mut *receiver).await;
    drain_until(&mut *receiver, || theirs.counts().replayed == 4).await;
}

#[tokio::test]
async fn requires_matching_key_and_cluster() {
    let receiving = transport("c", Some(keys(1)));
    let (mut receiver, to) = open(&receiving).await;
    let outsiders = [transport("c", Some(keys(2))), transport("d", Some(keys(1))), transport("c", None)];
    for (outsider, refused) in outsiders.iter().zip(1..) {
        open(outsider).await.0.send(to, envelope()).await.unwrap();
        drain_until(&mut *receiver, || receiving.counts().bad_key_or_cluster == refused).await;
    }
    let plain = transport("c", None);
    let (mut receiver, to) = open(&plain).await;
    open(&transport("c", None)).await.0.send(to, envelope()).await.unwrap();
    expect_envelope(&mut *receiver).await;
}

#[tokio::test]
async fn keeps_receiving_after_invalid_datagrams() {
    let receiving = transport("c", Some(keys(1)));
    let (mut receiver, to) = open(&receiving).await;
    let attacker = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let insider = Seal::new("c", "a".into(), keys(1), Arc::new(SystemClock::start()));
    for length in [0, 1, 40, 65, 1400, 9000] {
        attacker.send_to(&vec![1; length], to).await.unwrap();
    }
    for payload in [&b""[..], b"junk", &[0; 3000], &[0xff; 60_000]] {
        attacker.send_to(&insider.seal(payload).unwrap(), to).await.unwrap();
    }
    let (mut sender, from) = open(&transport("c", Some(keys(1)))).await;
    sender.send(to, envelope()).await.unwrap();
    assert_eq!(expect_envelope(&mut *receiver).await, from);
    let counts = receiving.counts();
    assert_eq!((counts.opened, counts.malformed + counts.bad_key_or_cluster), (5, 6 + 3), "{counts:?}");
}

#[tokio::test]
async fn recv_is_cancel_safe() {
    let receiving = transport("c", Some(keys(1)));
    let (mut receiver, to) = open(&receiving).await;
    let (mut sender, _) = open(&transport("c", Some(keys(1)))).await;
    let mut sent = 0;
    let mut delivered = 0;
    let end = Instant::now() + TEST_TIMEOUT;
    while delivered < 200 && Instant::now() < end {
        if sent < 200 {
            sender.send(to, envelope()).await.unwrap();
            sent += 1;
        }
        // Cancel `recv` at its first await point.
        tokio::select! {
            biased;
            received = receiver.recv() => delivered += usize::from(received.is_ok()),
            () = tokio::task::yield_now() => {}
        }
    }
    assert_eq!((sent, delivered), (200, 200));
}

/// A clock fixed at a Unix time in milliseconds.
struct FixedClock(u64);

impl Clock for FixedClock {
    fn now(&self) -> Now {
        Now { uptime: Uptime::ZERO, wall_millis: self.0 }
    }
}

#[tokio::test]
async fn skewed_node_gets_one_clock_notice() {
    const NOW: u64 = 1_700_000_000_000;
    let right = SealedTransport::new("c", "a".into(), Some(keys(1)), Arc::new(FixedClock(NOW)));
    let wrong = SealedTransport::new("c", "b".into(), Some(keys(1)), Arc::new(FixedClock(NOW + 86_400_000)));
    let (mut receiver, to) = open(&right).await;
    let (mut sender, _) = open(&wrong).await;
    sender.send(to, envelope()).await.unwrap();
    drain_until(&mut *receiver, || right.counts().too_old == 1).await;
    // Both nodes measure the offset.
    drain_until(&mut *sender, || wrong.counts().too_old == 1).await;
    let hours = |transport: &SealedTransport| {
        let readings = transport.clocks().readings(Uptime::ZERO);
        readings.iter().map(|reading| (reading.millis as f64 / 3_600_000.0).round()).collect::<Vec<_>>()
    };
    assert_eq!((hours(&right), hours(&wrong)), (vec![24.0], vec![-24.0]));
    // Notices are rate limited. With a fixed clock, no second one is sent.
    for _ in 0..20 {
        sender.send(to, envelope()).await.unwrap();
    }
    drain_until(&mut *receiver, || right.counts().too_old >= 21).await;
    expect_no_envelope(&mut *sender, Duration::from_millis(400)).await;
    // A notice is never answered with a notice.
    expect_no_envelope(&mut *receiver, Duration::from_millis(400)).await;
    assert_eq!((right.counts().too_old, wrong.counts().too_old), (21, 1));
}
