//! Packet loss and limited bandwidth between regions. turmoil adds the propagation delay.
//!
//! A connection writes to a bounded send buffer, from which a task transmits one segment at a time. Connections from
//! one region to another take turns on a shared path. A lost segment is delivered late, and holds up those behind it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use tidings_common::clock::Uptime;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::sleep;

use super::World;
use super::run::STEP;

/// Maximum segment size in bytes.
const MSS: usize = 1_448;
/// Size of a connection's send buffer in bytes. Writes block while it is full.
const SEND_BUFFER: usize = 16 << 10;
/// Linux's retransmission timeout exceeds the round trip by at least this much (`TCP_RTO_MIN`).
const MIN_RTO: Duration = Duration::from_millis(200);
/// Maximum consecutive losses of one segment. Without a bound, no timeout could tell a lossy path from a cut.
const MAX_LOSSES: u32 = 2;

/// The properties of the network between any two regions, in each direction.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Path {
    /// One-way delay.
    pub latency: Duration,
    /// Probability that a segment or datagram is lost.
    pub loss: f64,
    /// Bytes per second, shared by all connections; `None` is unlimited.
    pub bandwidth: Option<u32>,
}

impl Path {
    /// Returns a path without loss or bandwidth limit.
    pub fn ideal(latency: Duration) -> Self {
        Self { latency, loss: 0.0, bandwidth: None }
    }

    pub(super) fn is_ideal(&self) -> bool {
        self.loss == 0.0 && self.bandwidth.is_none()
    }

    /// The time that loss-based congestion control needs for `bytes` (Mathis et al., 1997, "The Macroscopic Behavior of
    /// the TCP Congestion Avoidance Algorithm").
    fn pacing(&self, bytes: usize) -> Duration {
        (2 * self.latency).mul_f64(bytes as f64 / MSS as f64 * (self.loss / 1.5).sqrt())
    }
}

/// The source and destination region.
pub type Direction = (usize, usize);

/// The source and destination address of a segment.
pub type Addresses = (SocketAddr, SocketAddr);

/// A segment that was lost.
struct Retransmission {
    addresses: Addresses,
    delay: Duration,
    arrival: Uptime,
}

/// The state of all paths.
pub(super) struct Wan {
    path: Path,
    random: Mutex<SmallRng>,
    busy_until: Mutex<BTreeMap<Direction, Uptime>>,
    retransmissions: Mutex<Vec<Retransmission>>,
}

impl Wan {
    pub(super) fn new(seed: u64, path: Path) -> Self {
        Self {
            path,
            random: Mutex::new(SmallRng::seed_from_u64(seed ^ 0x1055)),
            busy_until: Mutex::default(),
            retransmissions: Mutex::default(),
        }
    }

    /// Decides whether the next packet is lost.
    pub(super) fn loses_packet(&self) -> bool {
        self.random.lock().random_bool(self.path.loss)
    }

    /// Decides how long loss delays a segment.
    ///
    /// A segment counts as a reply if a retransmission has just arrived on its connection. Their combined delay is
    /// limited to that of [`MAX_LOSSES`] consecutive losses, which is what the timeouts of a link allow for.
    fn loss_delay(&self, (from, to): Addresses, now: Uptime, sent: Uptime) -> Duration {
        let latency = self.path.latency;
        let mut recent = self.retransmissions.lock();
        recent.retain(|it| now <= it.arrival + 2 * STEP);
        let requests = recent.iter().filter(|it| it.addresses == (to, from) && step_start(it.arrival) <= now);
        let spent = requests.map(|it| it.delay).max().unwrap_or_default();
        let limit = retransmission_delay(latency, || true) - spent;
        let delay = retransmission_delay(latency, || self.loses_packet()).min(limit);
        if !delay.is_zero() {
            recent.push(Retransmission { addresses: (from, to), delay, arrival: sent + delay + latency });
        }
        delay
    }

    /// Queues a segment on a path, and returns when it has been transmitted.
    fn reserve(&self, direction: Direction, now: Uptime, bytes: usize) -> Uptime {
        let Some(bandwidth) = self.path.bandwidth else { return now };
        let mut paths = self.busy_until.lock();
        let busy_until = paths.entry(direction).or_default();
        *busy_until = now.max(*busy_until) + Duration::from_secs(bytes as u64) / bandwidth;
        *busy_until
    }
}

/// Decides how long retransmissions delay a segment. The timeout doubles with each loss (RFC 6298).
pub(super) fn retransmission_delay(latency: Duration, mut is_lost: impl FnMut() -> bool) -> Duration {
    let timeout = 2 * latency + MIN_RTO;
    (0..MAX_LOSSES).take_while(|_| is_lost()).map(|losses| timeout * (1 << losses)).sum()
}

/// Returns a send buffer whose contents reach `socket` as the path allows. Dropping it flushes and closes `socket`.
pub fn shape(
    world: Arc<World>,
    direction: Direction,
    addresses: Addresses,
    socket: impl AsyncWrite + Unpin + Send + 'static,
) -> DuplexStream {
    let mut next_send = Uptime::ZERO;
    send_buffer(world.clone(), socket, move |now, length| {
        let wan = &world.wan;
        let sent = wan.reserve(direction, now, length);
        next_send = sent.max(next_send.max(now) + wan.path.pacing(length));
        Timing { due: sent + wan.loss_delay(addresses, now, sent), next_send }
    })
}

/// The fate of a segment.
pub(super) struct Timing {
    /// When it reaches the socket, unless an earlier segment holds it up.
    pub due: Uptime,
    /// When the next segment may be sent.
    pub next_send: Uptime,
}

/// Returns a send buffer for `socket`. `schedule` is called with the time and the length of each segment.
pub(super) fn send_buffer(
    world: Arc<World>,
    socket: impl AsyncWrite + Unpin + Send + 'static,
    schedule: impl FnMut(Uptime, usize) -> Timing + Send + 'static,
) -> DuplexStream {
    let (writer, buffer) = duplex(SEND_BUFFER);
    tokio::spawn(async move { transmit(&world, schedule, buffer, socket).await });
    writer
}

async fn transmit(
    world: &World,
    mut schedule: impl FnMut(Uptime, usize) -> Timing,
    mut buffer: DuplexStream,
    mut socket: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut in_flight: VecDeque<(Uptime, Vec<u8>)> = VecDeque::new();
    let mut segment = [0; MSS];
    let mut next_send = Uptime::ZERO;
    let mut open = true;
    while open || !in_flight.is_empty() {
        let due = in_flight.front().map(|(due, _)| *due);
        let read = async {
            wait_for_step(world, next_send).await;
            buffer.read(&mut segment).await
        };
        tokio::select! {
            biased;
            () = wait_for_step(world, due.unwrap_or_default()), if due.is_some() => {
                let (_, bytes) = in_flight.pop_front().expect("a segment is due");
                socket.write_all(&bytes).await?;
            }
            length = read, if open => {
                let length = length?;
                open = length > 0;
                let timing = schedule(step_start(world.now()), length);
                next_send = timing.next_send;
                in_flight.push_back((timing.due, segment[..length].to_vec()));
            }
        }
    }
    Ok(())
}

/// Rounds down to a step. Hosts run one after another within a step, so finer times are not ordered between them.
fn step_start(time: Uptime) -> Uptime {
    Uptime::ZERO + STEP * (time.since_start().as_millis() / STEP.as_millis()) as u32
}

/// Waits for the step that contains `time`.
async fn wait_for_step(world: &World, time: Uptime) {
    let wait = step_start(time).duration_since(world.now());
    if !wait.is_zero() {
        sleep(wait).await;
    }
}
