//! Long-distance links, over an in-memory network with a paused clock.

use std::io;

use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::{RwLock, mpsc};
use tokio::time::{Instant, sleep, sleep_until};

use super::*;
use crate::link::net::{Listener, Net, Stream};
use crate::rpc::{Request, ServiceId};

const ROUND_TRIP: Duration = Duration::from_millis(400);
/// 50 kB/s per connection, as CUBIC achieves at this distance with 1 % loss.
const TIME_PER_BYTE: Duration = Duration::from_micros(20);

struct SlowNet {
    one_way: Duration,
    listener: Mutex<Option<mpsc::UnboundedSender<DuplexStream>>>,
    /// A write lock stalls a connection. The first is the request connection.
    gates: Mutex<Vec<Arc<RwLock<()>>>>,
}

async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    delay: Duration,
    gate: Arc<RwLock<()>>,
) {
    let (sender, mut packets) = mpsc::unbounded_channel();
    let read = async move {
        let mut packet = [0; 1500];
        while let Ok(length @ 1..) = from.read(&mut packet).await {
            sleep(TIME_PER_BYTE * length as u32).await;
            sender.send((Instant::now() + delay, packet[..length].to_vec())).unwrap();
        }
    };
    let write = async {
        while let Some((due, packet)) = packets.recv().await {
            sleep_until(due).await;
            drop(gate.read().await);
            let _ = to.write_all(&packet).await;
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}

impl Net for SlowNet {
    fn connect(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (client, near) = duplex(1 << 20);
        let (server, far) = duplex(1 << 20);
        let near = split(near);
        let far = split(far);
        let gate = Arc::new(RwLock::new(()));
        tokio::spawn(carry(near.0, far.1, self.one_way, gate.clone()));
        tokio::spawn(carry(far.0, near.1, self.one_way, gate.clone()));
        self.gates.lock().push(gate);
        self.listener.lock().as_ref().unwrap().send(server).unwrap();
        Box::pin(async { Ok(Box::new(client) as Box<dyn Stream>) })
    }

    /// All connections lead to the first listener.
    fn listen(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.listener.lock().get_or_insert(sender);
        Box::pin(async { Ok(Box::new(receiver) as Box<dyn Listener>) })
    }
}

impl Listener for mpsc::UnboundedReceiver<DuplexStream> {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async {
            let stream = self.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok((Box::new(stream) as Box<dyn Stream>, self.local_addr()?))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(([192, 0, 2, 1], 1).into())
    }
}

#[derive(Deserialize, Serialize)]
struct Upload(ByteBuf);

impl Request for Upload {
    const SERVICE: ServiceId = ServiceId(100);
    type Reply = ();

    fn size_hint(&self) -> usize {
        self.0.len()
    }
}

struct Sink;

impl Service for Sink {
    type Request = Upload;

    fn handle(&self, _: &NodeId, _: Upload, reply: ReplyTo<()>) {
        reply.send(&(), true);
    }
}

struct Pair {
    net: Arc<SlowNet>,
    link: Arc<Link>,
    server: Arc<Links>,
    client: Arc<Links>,
}

impl Pair {
    async fn start(round_trip: Duration, limits: LinkLimits) -> Self {
        let net = Arc::new(SlowNet { one_way: round_trip / 2, listener: Mutex::default(), gates: Mutex::default() });
        let start = |name| {
            let config = LinkConfig { limits: limits.clone(), ..config(name) };
            Links::start(([0; 4], 0).into(), config, net.clone(), Arc::new(SystemClock::start()), Arc::new(Sink))
        };
        let server = start("b").await.unwrap();
        let client = start("a").await.unwrap();
        let link = up(&client, target("b", server.local_addr())).await;
        Self { net, link, server, client }
    }

    /// Sends `count` requests of `size` bytes at once, and returns the time until all have succeeded.
    async fn upload(&self, class: Class, count: usize, size: usize) -> Duration {
        let began = Instant::now();
        let request = Upload(vec![0; size].into());
        let replies = join_all((0..count).map(|_| self.link.call(class, &request, 2 * TEST_TIMEOUT))).await;
        assert_eq!(replies, vec![Ok(()); count]);
        began.elapsed()
    }

    async fn request(&self) -> Result<(), LinkError> {
        self.link.call(Class::Request, &Upload(ByteBuf::new()), self.link.timeout(SECOND / 4)).await
    }
}

#[tokio::test(start_paused = true)]
async fn handshake_measures_round_trip() {
    let round_trip = Pair::start(ROUND_TRIP, LinkLimits::default()).await.link.round_trip();
    assert!(round_trip.abs_diff(ROUND_TRIP) < SECOND / 50, "{round_trip:?}");
}

#[tokio::test(start_paused = true)]
async fn transfers_run_in_parallel_and_spare_small_calls() {
    // The server has no member list, so it needs the limit that members get.
    let pair = Pair::start(ROUND_TRIP, LinkLimits { pending_handshakes_per_address: 72, ..Default::default() }).await;
    let small = async {
        sleep(SECOND).await;
        pair.upload(Class::Bulk, 1, 100).await
    };
    let (large, small) = tokio::join!(pair.upload(Class::Bulk, 62, 100_000), small);
    assert!(large < 6 * SECOND, "{large:?}; one connection takes 124 s");
    assert!(small < SECOND / 2, "{small:?}");
    assert_eq!(pair.server.inbound().connections, 34);
    sleep(65 * SECOND).await;
    assert_eq!(pair.server.inbound().connections, 3);
    assert!(pair.upload(Class::Bulk, 62, 100_000).await < 6 * SECOND, "the connections reopen");
}

#[tokio::test(start_paused = true)]
async fn extra_connections_need_distance_and_capacity() {
    for class in [Class::Bulk, Class::Deltas] {
        for (round_trip, limits, connections) in [
            (Duration::ZERO, LinkLimits::default(), 3),
            (ROUND_TRIP, LinkLimits { max_extra: 0, ..Default::default() }, 3),
            (ROUND_TRIP, LinkLimits { max_extra: 2, ..Default::default() }, 5),
            (ROUND_TRIP, LinkLimits { max_inbound: 8, ..Default::default() }, 4),
        ] {
            let pair = Pair::start(round_trip, limits).await;
            sleep(SECOND).await;
            pair.upload(class, 8, 100_000).await;
            assert_eq!(pair.server.inbound().connections, connections, "{class:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn closing_a_link_fails_its_transfers_at_once() {
    // Before, during and after the handshake of an extra connection.
    for millis in [0, 100, 300, 500, 1500] {
        let pair = Pair::start(ROUND_TRIP, LinkLimits::default()).await;
        let request = Upload(vec![0; 100_000].into());
        let close = async {
            sleep(Duration::from_millis(millis)).await;
            pair.client.set_remote_nodes(&[]);
            Instant::now()
        };
        let (reply, closed) = tokio::join!(pair.link.call(Class::Bulk, &request, TEST_TIMEOUT), close);
        assert!(reply.is_err() && closed.elapsed() < SECOND, "{reply:?} after {:?}", closed.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_request_outlasts_idle_timeouts() {
    let pair = Pair::start(ROUND_TRIP, LinkLimits::default()).await;
    assert!(pair.upload(Class::Bulk, 1, 4_000_000).await > 2 * LinkLimits::default().inbound_idle_timeout);
}

#[tokio::test(start_paused = true)]
async fn stalled_request_connection_opens_breaker_and_is_replaced() {
    let pair = Pair::start(ROUND_TRIP, LinkLimits::default()).await;
    let gate = pair.net.gates.lock()[0].clone();
    let _stalled = gate.write().await;
    assert_eq!(pair.request().await, Err(LinkError::Timeout));
    assert!(pair.link.is_routable(), "one timeout may be packet loss");
    assert_eq!(pair.request().await, Err(LinkError::Timeout));
    assert_eq!(pair.request().await, Err(LinkError::NotConnected));
    sleep(10 * SECOND).await;
    assert_eq!(pair.request().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn silent_node_costs_one_timeout() {
    let pair = Pair::start(ROUND_TRIP, LinkLimits::default()).await;
    let gates = pair.net.gates.lock().clone();
    let _stalled = join_all(gates.iter().map(|gate| gate.write())).await;
    assert_eq!(pair.request().await, Err(LinkError::Timeout));
    assert_eq!(pair.request().await, Err(LinkError::NotConnected));
}

#[tokio::test(start_paused = true)]
async fn unacknowledged_deltas_reveal_hung_neighbour() {
    let pair = Pair::start(Duration::ZERO, LinkLimits::default()).await;
    sleep(SECOND).await;
    let gates = pair.net.gates.lock().clone();
    let _stalled = join_all(gates.iter().map(|gate| gate.write())).await;
    pair.link.notify(Class::Deltas, &Upload(ByteBuf::new()), TEST_TIMEOUT);
    sleep(Duration::from_millis(700)).await;
    assert!(!pair.link.is_routable());
    assert_eq!(pair.link.status().deltas.in_flight, 1, "the breaker must not cause a resend");
}

#[tokio::test(start_paused = true)]
async fn idle_link_stays_open_with_few_pings() {
    const PING_BYTES: u64 = 14;
    for round_trip in [Duration::ZERO, ROUND_TRIP] {
        let pair = Pair::start(round_trip, LinkLimits::default()).await;
        sleep(100 * SECOND).await;
        let status = pair.link.status();
        for (class, pings) in [(status.request, 100), (status.deltas, 20), (status.bulk, 20)] {
            assert_eq!(class.reconnects, 0);
            assert!((class.bytes_out / PING_BYTES).abs_diff(pings) <= 1, "{class:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_link_fails_in_time_whenever_the_silence_begins() {
    let limits = LinkLimits::default();
    for millis in (1000..2000).step_by(50) {
        let pair = Pair::start(Duration::ZERO, limits.clone()).await;
        sleep(Duration::from_millis(millis)).await;
        let gates = pair.net.gates.lock().clone();
        let _stalled = join_all(gates.iter().map(|gate| gate.write())).await;
        sleep(limits.idle_timeout + limits.ping_interval + SECOND / 100).await;
        assert_eq!(pair.link.status().breaker_opened, 1, "silent from {millis} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn occasional_deltas_cause_no_further_pings() {
    let pair = Pair::start(SECOND / 50, LinkLimits::default()).await;
    let mut sizes = Vec::new();
    for pause in [SECOND, Duration::ZERO] {
        sleep(pause).await;
        let before = pair.link.status().deltas.bytes_out;
        pair.upload(Class::Deltas, 1, 100).await;
        sizes.push(pair.link.status().deltas.bytes_out - before);
    }
    assert_eq!(sizes[0], sizes[1]);
}
