//! Emulates a wide-area path between two TUN devices, for kernels without netem.

#![expect(clippy::disallowed_methods, reason = "delays packets in real time")]

use std::collections::VecDeque;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use parking_lot::Mutex;
use tappers::Tun;

const MTU: usize = 1500;
/// Smallest bottleneck buffer, in bytes. It holds the initial windows of a few connections.
const MIN_BUFFER: u64 = 32 * MTU as u64;
/// Longest time until an idle line notices that it has been dropped.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);

/// Properties of the path between two regions. They apply to each direction separately.
#[derive(Clone, Copy, Debug)]
pub struct Wan {
    pub round_trip: Duration,
    /// Probability that a packet is lost.
    pub loss: f64,
    /// Bytes per second, including IP headers. The bottleneck buffers one bandwidth-delay product, then drops.
    pub bandwidth: Option<u64>,
    /// TCP congestion control of all connections, whatever their sockets ask for.
    pub congestion_control: &'static str,
}

impl Wan {
    /// Returns a lossless, unlimited path with CUBIC, the default of most hosts.
    pub const fn round_trip_millis(millis: u64) -> Self {
        Self { round_trip: Duration::from_millis(millis), loss: 0.0, bandwidth: None, congestion_control: "cubic" }
    }

    pub const fn loss_percent(self, percent: f64) -> Self {
        Self { loss: percent / 100.0, ..self }
    }

    pub const fn bandwidth(self, bytes_per_second: u64) -> Self {
        Self { bandwidth: Some(bytes_per_second), ..self }
    }

    pub const fn congestion_control(self, name: &'static str) -> Self {
        Self { congestion_control: name, ..self }
    }
}

/// Bytes in one direction, including IP headers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// All that entered the line, including packets that it dropped.
    pub sent: u64,
    pub delivered: u64,
}

/// A thread that carries packets between two devices. Dropping it removes the devices.
pub(crate) struct DelayLine {
    state: Arc<Mutex<State>>,
    thread: Option<JoinHandle<()>>,
}

struct State {
    wan: Wan,
    is_cut: bool,
    is_stopped: bool,
    /// Indexed by the sending end.
    directions: [Direction; 2],
}

#[derive(Default)]
struct Direction {
    /// Packets with their arrival times.
    in_flight: VecDeque<(Instant, Vec<u8>)>,
    /// When the bottleneck will have sent all that it has buffered.
    busy_until: Option<Instant>,
    traffic: Traffic,
}

impl DelayLine {
    pub(crate) fn start(ends: [Tun; 2], wan: Wan) -> Self {
        let state = State { wan, is_cut: false, is_stopped: false, directions: Default::default() };
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        Self { state, thread: Some(std::thread::spawn(move || run(ends, &shared))) }
    }

    pub(crate) fn set_wan(&self, wan: Wan) {
        self.state.lock().wan = wan;
    }

    pub(crate) fn set_cut(&self, is_cut: bool) {
        self.state.lock().is_cut = is_cut;
    }

    pub(crate) fn traffic(&self, sending_end: usize) -> Traffic {
        self.state.lock().directions[sending_end].traffic
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        self.state.lock().is_stopped = true;
        // The thread has printed its own panic.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Direction {
    fn enqueue(&mut self, packet: &[u8], wan: Wan, now: Instant) {
        let mut departure = now;
        if let Some(bandwidth) = wan.bandwidth {
            let time_for = |bytes: u64| Duration::from_secs_f64(bytes as f64 / bandwidth as f64);
            departure = self.busy_until.map_or(now, |busy| busy.max(now)) + time_for(packet.len() as u64);
            if departure - now > wan.round_trip.max(time_for(MIN_BUFFER)) {
                return;
            }
            self.busy_until = Some(departure);
        }
        if !rand::random_bool(wan.loss) {
            self.in_flight.push_back((departure + wan.round_trip / 2, packet.to_vec()));
        }
    }

    fn deliver(&mut self, device: &Tun, now: Instant) {
        while let Some((_, packet)) = self.in_flight.pop_front_if(|(arrival, _)| *arrival <= now) {
            self.traffic.delivered += device.send(&packet).unwrap_or(0) as u64;
        }
    }
}

fn run(mut ends: [Tun; 2], state: &Mutex<State>) {
    // A real network does not slow down when its hosts are busy. On Linux, this affects only the calling thread.
    let _ = rustix::process::setpriority_process(None, -15);
    let mut poll = Poll::new().unwrap();
    let mut events = Events::with_capacity(2);
    for end in &mut ends {
        end.set_nonblocking(true).unwrap();
        poll.registry().register(&mut SourceFd(&end.as_raw_fd()), Token(0), Interest::READABLE).unwrap();
    }
    let mut buffer = [0; MTU];
    loop {
        let mut state = state.lock();
        if state.is_stopped {
            return;
        }
        let wan = state.wan;
        let is_cut = state.is_cut;
        let now = Instant::now();
        for (from, direction) in state.directions.iter_mut().enumerate() {
            while let Ok(length) = ends[from].recv(&mut buffer) {
                direction.traffic.sent += length as u64;
                if !is_cut {
                    direction.enqueue(&buffer[..length], wan, Instant::now());
                }
            }
            direction.deliver(&ends[1 - from], now);
        }
        let next = state.directions.iter().filter_map(|direction| Some(direction.in_flight.front()?.0)).min();
        drop(state);
        // The timeout is rounded up to milliseconds, which batches deliveries. An interruption only ends it early.
        let _ = poll.poll(&mut events, Some(next.map_or(IDLE_TIMEOUT, |next| next - now)));
    }
}
