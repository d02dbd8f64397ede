//! A client that announces 500 times a second to one address, whichever site answers.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use socket2::SockRef;

use tidings_testkit::figures::choose;
use tidings_testkit::udp_client::{ANNOUNCE, CONNECT, CONNECT_MAGIC, be32, head, leecher};
use tidings_testkit::wait::DEADLINE;

const EVERY: Duration = Duration::from_millis(2);
/// Clients may use a connection id for a minute (BEP 15).
const CONNECTION: Duration = Duration::from_secs(40);

/// When each announce was sent and answered, since the start.
type Announces = Vec<(Duration, Option<Duration>)>;

pub struct Client {
    announces: Arc<Mutex<Announces>>,
    began: Instant,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Client {
    /// Starts with a socket that is connected to the service.
    pub fn start(socket: UdpSocket) -> Self {
        let (announces, stop, began) =
            (Arc::<Mutex<Announces>>::default(), Arc::<AtomicBool>::default(), Instant::now());
        let (log, stopped) = (announces.clone(), stop.clone());
        let thread = spawn(move || announce(&socket, began, &log, &stopped));
        Self { announces, began, stop, thread: Some(thread) }
    }

    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Whether an announce that was sent since then is answered.
    pub fn is_served_since(&self, then: Duration) -> bool {
        let announces = self.announces.lock();
        announces.iter().rev().take_while(|(sent, _)| *sent >= then).any(|(_, answered)| answered.is_some())
    }

    /// The longest time without an answer since then.
    pub fn gap_since(&self, then: Duration) -> Duration {
        let now = self.now();
        let announces = self.announces.lock();
        let sent = announces.iter().filter(|(sent, _)| *sent >= then);
        let mut answered: Vec<Duration> = sent.filter_map(|(_, answered)| *answered).collect();
        answered.sort();
        answered.push(now);
        let (mut gap, mut last) = (Duration::ZERO, then);
        for at in answered {
            gap = gap.max(at.saturating_sub(last));
            last = last.max(at);
        }
        gap
    }

    /// How many announces since then have no answer. Those in flight are not lost: on a busy machine answers may take long.
    pub fn lost_since(&self, then: Duration) -> usize {
        let now = self.now();
        let unanswered = || {
            let announces = self.announces.lock();
            announces.iter().filter(|(sent, answered)| (then..now).contains(sent) && answered.is_none()).count()
        };
        let patience = choose(DEADLINE, Duration::from_millis(250));
        while unanswered() > 0 && self.now() < now + patience {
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

/// Keeps announcing through failures of the network, and records which announces are answered.
fn announce(socket: &UdpSocket, began: Instant, log: &Mutex<Announces>, stopped: &AtomicBool) {
    socket.set_nonblocking(true).unwrap();
    let (mut id, mut connected, mut asked) = (None, Instant::now(), None::<Instant>);
    let mut buffer = [0; 2048];
    let mut next = Instant::now();
    while !stopped.load(Relaxed) {
        while let Ok(length) = socket.recv(&mut buffer) {
            match be32(&buffer) {
                CONNECT if length == 16 => {
                    (id, connected, asked) =
                        (Some(u64::from_be_bytes(buffer[8..16].try_into().unwrap())), Instant::now(), None);
                }
                ANNOUNCE => log.lock()[be32(&buffer[4..]) as usize].1 = Some(began.elapsed()),
                _ => {}
            }
        }
        let is_old = id.is_none() || connected.elapsed() > CONNECTION;
        if is_old && asked.is_none_or(|asked| asked.elapsed() > Duration::from_millis(100)) {
            let _ = socket.send(&head(CONNECT_MAGIC, CONNECT, 1));
            asked = Some(Instant::now());
        }
        if let Some(id) = id {
            let number = {
                let mut log = log.lock();
                log.push((began.elapsed(), None));
                log.len() - 1
            };
            let _ = socket.send(&leecher(7000).bytes(id, number as u32));
        }
        next += EVERY;
        sleep(next.saturating_duration_since(Instant::now()));
    }
}

/// A socket from one of this host's addresses to the service.
pub fn socket(own: SocketAddr, service: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind(own).unwrap();
    // Room for all replies that come while this thread waits for its turn.
    SockRef::from(&socket).set_recv_buffer_size(4 << 20).unwrap();
    socket.connect(service).unwrap();
    socket
}
