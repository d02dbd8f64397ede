use chitchat::{ChitchatMessage, ProtocolVersion};
use tokio::time::Instant;

use super::*;
use tidings_common::clock::{Now, SystemClock};

/// Only what never happens takes this long.
const LONG: Duration = Duration::from_secs(60);

fn keys(key: u8) -> Arc<ArcSwap<KeyRing>> {
    Arc::new(ArcSwap::from_pointee(KeyRing::single([key; 32])))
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
async fn hears(socket: &mut dyn Socket) -> SocketAddr {
    let outcome = timeout(LONG, socket.recv()).await.expect("an envelope").unwrap();
    assert_eq!(outcome.envelope, envelope());
    outcome.from_addr
}

/// Receives for a moment, in which no envelope may arrive.
async fn hears_nothing(socket: &mut dyn Socket, moment: Duration) {
    let heard = timeout(moment, socket.recv()).await;
    assert!(heard.is_err(), "{heard:?}");
}

/// Receives until something holds. No envelope may arrive meanwhile.
async fn refuses(socket: &mut dyn Socket, holds: impl Fn() -> bool) {
    let refusing = async {
        while !holds() {
            hears_nothing(socket, Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, refusing).await.expect("all that was sent is counted");
}

#[tokio::test]
async fn envelopes_travel_sealed() {
    let (ours, theirs) = (transport("c", Some(keys(1))), transport("c", Some(keys(1))));
    let ((mut sender, from), (mut receiver, to)) = (open(&ours).await, open(&theirs).await);
    for _ in 0..20 {
        sender.send(to, envelope()).await.unwrap();
        assert_eq!(hears(&mut *receiver).await, from, "the address is that of the node, not of the loopback");
    }
    assert_eq!(theirs.counts(), SealCounts { opened: 20, ..Default::default() });
    // A captured datagram reveals nothing and cannot be repeated.
    let tap = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    sender.send(tap.local_addr().unwrap(), envelope()).await.unwrap();
    let mut buffer = [0; 1000];
    let length = tap.recv(&mut buffer).await.unwrap();
    for _ in 0..5 {
        tap.send_to(&buffer[..length], to).await.unwrap();
    }
    hears(&mut *receiver).await;
    refuses(&mut *receiver, || theirs.counts().replayed == 4).await;
}

#[tokio::test]
async fn other_keys_and_clusters_are_refused_and_nodes_without_keys_understand_each_other() {
    let receiving = transport("c", Some(keys(1)));
    let (mut receiver, to) = open(&receiving).await;
    let strangers = [transport("c", Some(keys(2))), transport("d", Some(keys(1))), transport("c", None)];
    for (stranger, refused) in strangers.iter().zip(1..) {
        open(stranger).await.0.send(to, envelope()).await.unwrap();
        refuses(&mut *receiver, || receiving.counts().bad_key_or_cluster == refused).await;
    }
    let plain = transport("c", None);
    let (mut receiver, to) = open(&plain).await;
    open(&transport("c", None)).await.0.send(to, envelope()).await.unwrap();
    hears(&mut *receiver).await;
}

#[tokio::test]
async fn junk_does_not_end_gossip_even_from_a_key_holder() {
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
    assert_eq!(hears(&mut *receiver).await, from);
    let counts = receiving.counts();
    assert_eq!((counts.opened, counts.malformed + counts.bad_key_or_cluster), (5, 6 + 3), "{counts:?}");
}

#[tokio::test]
async fn a_cancelled_recv_loses_nothing() {
    let receiving = transport("c", Some(keys(1)));
    let (mut receiver, to) = open(&receiving).await;
    let (mut sender, _) = open(&transport("c", Some(keys(1)))).await;
    let (mut sent, mut heard, end) = (0, 0, Instant::now() + LONG);
    while heard < 200 && Instant::now() < end {
        if sent < 200 {
            sender.send(to, envelope()).await.unwrap();
            sent += 1;
        }
        // Cancelled as soon as it has made one step.
        tokio::select! {
            biased;
            received = receiver.recv() => heard += usize::from(received.is_ok()),
            () = tokio::task::yield_now() => {}
        }
    }
    assert_eq!((sent, heard), (200, 200));
}

/// A clock that has stopped, at this many milliseconds since the Unix epoch.
struct Stopped(u64);

impl Clock for Stopped {
    fn now(&self) -> Now {
        Now { uptime: Duration::ZERO, wall_millis: self.0 }
    }
}

#[tokio::test]
async fn a_node_that_is_refused_for_its_clock_gets_the_time_and_no_more() {
    const NOW: u64 = 1_700_000_000_000;
    let right = SealedTransport::new("c", "a".into(), Some(keys(1)), Arc::new(Stopped(NOW)));
    let wrong = SealedTransport::new("c", "b".into(), Some(keys(1)), Arc::new(Stopped(NOW + 86_400_000)));
    let ((mut receiver, to), (mut sender, _)) = (open(&right).await, open(&wrong).await);
    sender.send(to, envelope()).await.unwrap();
    refuses(&mut *receiver, || right.counts().too_old == 1).await;
    // Each learns the time of the other.
    refuses(&mut *sender, || wrong.counts().too_old == 1).await;
    let hours = |transport: &SealedTransport| {
        let readings = transport.clocks().readings(Duration::ZERO);
        readings.iter().map(|reading| (reading.millis as f64 / 3_600_000.0).round()).collect::<Vec<_>>()
    };
    assert_eq!((hours(&right), hours(&wrong)), (vec![24.0], vec![-24.0]));
    // An attacker that repeats datagrams cannot make this node send as many: by its clock, all come at the same time.
    for _ in 0..20 {
        sender.send(to, envelope()).await.unwrap();
    }
    refuses(&mut *receiver, || right.counts().too_old >= 21).await;
    hears_nothing(&mut *sender, Duration::from_millis(400)).await;
    // And a datagram that shows only the time is not answered.
    hears_nothing(&mut *receiver, Duration::from_millis(400)).await;
    assert_eq!((right.counts().too_old, wrong.counts().too_old), (21, 1));
}
