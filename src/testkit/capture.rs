//! Captures the traffic in a network namespace.

use std::io::{ErrorKind, Read};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::JoinHandle;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

use super::namespace::Namespace;

/// All frames (ETH_P_ALL), in network byte order.
const ALL_PROTOCOLS: i32 = (libc::ETH_P_ALL as u16).to_be() as i32;

/// A running capture.
pub struct Capture {
    stop: Arc<AtomicBool>,
    reader: JoinHandle<Vec<u8>>,
}

impl Capture {
    pub(super) fn start(namespace: &Namespace) -> Self {
        let socket =
            namespace.enter(|| Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(ALL_PROTOCOLS))).unwrap());
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        socket.set_recv_buffer_size(64 << 20).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let reader = std::thread::spawn(move || read(socket, &stopped));
        Self { stop, reader }
    }

    /// Stops the capture and returns all frames, concatenated.
    pub fn finish(self) -> Vec<u8> {
        self.stop.store(true, Relaxed);
        self.reader.join().unwrap()
    }
}

fn read(mut socket: Socket, stopped: &AtomicBool) -> Vec<u8> {
    let mut captured = Vec::new();
    let mut frame = vec![0; 1 << 16];
    while !stopped.load(Relaxed) {
        match socket.read(&mut frame) {
            Ok(length) => captured.extend_from_slice(&frame[..length]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => panic!("cannot capture: {error}"),
        }
    }
    captured
}
