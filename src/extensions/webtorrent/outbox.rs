//! The messages that wait to be written to one socket.

use std::collections::VecDeque;

/// Backlog at which replies are dropped, in bytes. Offers and answers wait in the inbox until there is none.
const MAX_BACKLOG: usize = 256 << 10;
/// Capacity that an empty queue may keep, in messages.
const IDLE_CAPACITY: usize = 32;

#[derive(Default)]
pub(super) struct Outbox {
    messages: VecDeque<String>,
    bytes: usize,
}

impl Outbox {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether there was room for the message.
    pub(super) fn push(&mut self, message: String) -> bool {
        let has_room = self.bytes < MAX_BACKLOG;
        if has_room {
            self.bytes += message.len();
            self.messages.push_back(message);
        }
        has_room
    }

    pub(super) fn pop(&mut self) -> Option<String> {
        let Some(message) = self.messages.pop_front() else {
            self.messages.shrink_to(IDLE_CAPACITY);
            return None;
        };
        self.bytes -= message.len();
        Some(message)
    }
}
