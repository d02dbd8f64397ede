//! The send queue of a connection. Frames are contiguous in one buffer, so a single write sends them all.

use std::task::Waker;

use parking_lot::Mutex;

use crate::rpc::FrameError;

/// Buffers that grow beyond this capacity are freed once drained.
const MAX_RETAINED_CAPACITY: usize = 1 << 20;

/// A bounded byte queue. Any thread may push; only the connection's task drains.
pub(super) struct Outgoing {
    state: Mutex<OutgoingState>,
    /// Capacity in bytes.
    limit: usize,
}

struct OutgoingState {
    bytes: Vec<u8>,
    /// Bytes that the task has taken and not yet written.
    taken: usize,
    open: bool,
    /// Set while the task sleeps.
    waker: Option<Waker>,
    /// The socket is not writable, so waking the task for new frames is pointless.
    blocked: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PushError {
    Closed,
    Full,
    /// The frame could not be encoded, for example because it is too large.
    Frame,
}

impl Outgoing {
    /// Creates a closed queue.
    pub(super) fn new(limit: usize) -> Self {
        let state = OutgoingState { bytes: Vec::new(), taken: 0, open: false, waker: None, blocked: false };
        Self { state: Mutex::new(state), limit }
    }

    /// Resets the queue for a new connection.
    pub(super) fn open(&self) {
        let mut state = self.state.lock();
        state.bytes.clear();
        state.taken = 0;
        state.open = true;
    }

    /// Discards queued bytes and signals the connection's task to exit.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.open = false;
        state.bytes = Vec::new();
        state.taken = 0;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Queues the frame that `write` appends to the buffer. Nothing is queued on error.
    pub(super) fn push(&self, write: impl FnOnce(&mut Vec<u8>) -> Result<(), FrameError>) -> Result<(), PushError> {
        let mut state = self.state.lock();
        if !state.open {
            return Err(PushError::Closed);
        }
        if state.bytes.len() + state.taken >= self.limit {
            return Err(PushError::Full);
        }
        write(&mut state.bytes).map_err(|_| PushError::Frame)?;
        let waker = if state.blocked { None } else { state.waker.take() };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Returns the number of unwritten bytes.
    pub(super) fn len(&self) -> usize {
        let state = self.state.lock();
        state.bytes.len() + state.taken
    }

    /// Clears the waker while the task is running. Returns false if the queue is closed.
    pub(super) fn awake(&self) -> bool {
        let mut state = self.state.lock();
        state.waker = None;
        state.open
    }

    /// Registers `waker` and returns `Some(true)` if the task may sleep. Returns `Some(false)` if there is data to
    /// write, and `None` if the queue is closed.
    pub(super) fn sleep(&self, waker: &Waker, blocked: bool) -> Option<bool> {
        let mut state = self.state.lock();
        if !state.open {
            return None;
        }
        if !blocked && !state.bytes.is_empty() {
            return Some(false);
        }
        state.blocked = blocked;
        state.waker = Some(waker.clone());
        Some(true)
    }

    /// Swaps the fully written buffer for the queued bytes. Returns false if the queue is closed.
    pub(super) fn take(&self, written: &mut Vec<u8>) -> bool {
        written.clear();
        if written.capacity() > MAX_RETAINED_CAPACITY {
            *written = Vec::new();
        }
        let mut state = self.state.lock();
        std::mem::swap(&mut state.bytes, written);
        state.taken = written.len();
        state.open
    }

    /// Releases the capacity of bytes that were written to the socket.
    pub(super) fn wrote(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.taken = state.taken.saturating_sub(bytes);
    }
}
