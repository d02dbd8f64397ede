//! UDP client that announces 500 times per second, without retries, to measure gaps and loss.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use socket2::SockRef;
use tidings_testkit::udp_client::{ANNOUNCE, CONNECT, CONNECT_MAGIC, be32, head, leecher};

const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(2);
/// An announce without a response after this long counts as lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);
/// Clients may use a connection id for a minute (BEP 15).
const CONNECTION_ID_LIFETIME: Duration = Duration::from_secs(40);

/// Send and response time of each announce, relative to the client's start.
type Announces = Vec<(Duration, Option<Duration>)>;

pub struct Client {
    announces: Arc<Mutex<Announces>>,
    started: Instant,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Client {
    /// Starts with a socket that is connected to the service.
    pub fn start(socket: UdpSocket) -> Self {
        let announces = Arc::<Mutex<Announces>>::default();
        let stop = Arc::<AtomicBool>::default();
        let started = Instant::now();
        let log = announces.clone();
        let stopped = stop.clone();
        let thread = spawn(move || announce(&socket, started, &log, &stopped));
        Self { announces, started, stop, thread: Some(thread) }
    }

    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Whether any announce sent at or after `then` got a response.
    pub fn is_served_since(&self, then: Duration) -> bool {
        let announces = self.announces.lock();
        announces.iter().rev().take_while(|(sent, _)| *sent >= then).any(|(_, answered)| answered.is_some())
    }

    /// Longest interval without a response since `then`.
    pub fn gap_since(&self, then: Duration) -> Duration {
        let now = self.now();
        let announces = self.announces.lock();
        let sent = announces.iter().filter(|(sent, _)| *sent >= then);
        let mut answered: Vec<Duration> = sent.filter_map(|(_, answered)| *answered).collect();
        answered.sort();
        answered.push(now);
        let mut gap = Duration::ZERO;
        let mut last = then;
        for at in answered {
            gap = gap.max(at.saturating_sub(last));
            last = last.max(at);
        }
        gap
    }

    /// Counts the announces lost since `then`, after waiting for any still in flight.
    pub fn lost_since(&self, then: Duration) -> usize {
        let now = self.now();
        assert!(self.announces.lock().iter().any(|(sent, _)| (then..now).contains(sent)), "no announces were sent");
        let unanswered = || {
            let announces = self.announces.lock();
            announces.iter().filter(|(sent, answered)| (then..now).contains(sent) && answered.is_none()).count()
        };
        while unanswered() > 0 && self.now() < now + RESPONSE_TIMEOUT {
            sleep(Duration::from_millis(20));
        }
        unanswered()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Announces at a fixed rate, ignoring network errors, and records the responses.
fn announce(socket: &UdpSocket, started: Instant, log: &Mutex<Announces>, stopped: &AtomicBool) {
    socket.set_nonblocking(true).unwrap();
    let mut id = None;
    let mut connected = Instant::now();
    let mut connect_sent = None::<Instant>;
    let mut buffer = [0; 2048];
    let mut next = Instant::now();
    while !stopped.load(Relaxed) {
        while let Ok(length) = socket.recv(&mut buffer) {
            match be32(&buffer) {
                CONNECT if length == 16 => {
                    (id, connected, connect_sent) =
                        (Some(u64::from_be_bytes(buffer[8..16].try_into().unwrap())), Instant::now(), None);
                }
                ANNOUNCE => log.lock()[be32(&buffer[4..]) as usize].1 = Some(started.elapsed()),
                _ => {}
            }
        }
        let is_old = id.is_none() || connected.elapsed() > CONNECTION_ID_LIFETIME;
        if is_old && connect_sent.is_none_or(|connect_sent| connect_sent.elapsed() > Duration::from_millis(100)) {
            let _ = socket.send(&head(CONNECT_MAGIC, CONNECT, 1));
            connect_sent = Some(Instant::now());
        }
        if let Some(id) = id {
            let number = {
                let mut log = log.lock();
                log.push((started.elapsed(), None));
                log.len() - 1
            };
            let _ = socket.send(&leecher(7000).bytes(id, number as u32));
        }
        next += ANNOUNCE_INTERVAL;
        sleep(next.saturating_duration_since(Instant::now()));
    }
}

/// Binds `own` and connects to `service`.
pub fn socket(own: SocketAddr, service: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind(own).unwrap();
    // A receive buffer overflow would be miscounted as loss during failover.
    SockRef::from(&socket).set_recv_buffer_size(4 << 20).unwrap();
    socket.connect(service).unwrap();
    socket
}
