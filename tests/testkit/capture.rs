//! Captures the traffic in a network namespace.

use std::io::{ErrorKind, Read};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};

use crate::namespace::Namespace;
use crate::traffic::Background;

/// All frames (ETH_P_ALL), in network byte order.
const ALL_PROTOCOLS: i32 = (libc::ETH_P_ALL as u16).to_be() as i32;

/// A running capture.
pub struct Capture {
    frames: Arc<Mutex<Vec<u8>>>,
    reader: Background,
}

impl Capture {
    pub(super) fn start(namespace: &Namespace) -> Self {
        let mut socket =
            namespace.enter(|| Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(ALL_PROTOCOLS))).unwrap());
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        socket.set_recv_buffer_size(64 << 20).unwrap();
        let frames = Arc::<Mutex<Vec<u8>>>::default();
        let captured = frames.clone();
        let mut frame = vec![0; 1 << 16];
        let reader = Background::repeat(Duration::ZERO, move || match socket.read(&mut frame) {
            Ok(length) => captured.lock().extend_from_slice(&frame[..length]),
            Err(error) => assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted), "{error}"),
        });
        Self { frames, reader }
    }

    /// Stops the capture and returns all frames, concatenated.
    pub fn finish(self) -> Vec<u8> {
        drop(self.reader);
        self.frames.lock().clone()
    }
}
