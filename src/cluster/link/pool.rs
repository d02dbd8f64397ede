//! The parallel connections of one traffic class.
//!
//! Loss-based congestion control limits a TCP connection to about `1.22 / sqrt(loss)` packets per round trip (Mathis et
//! al., 1997), whatever the bandwidth. A distant link therefore opens extra connections while it has traffic for them.
//!
//! BBR copes better with loss, but an unprivileged process can select it only if the host allows that. QUIC streams
//! share one congestion window, so they would not help. QUIC would also notice a crash only by a timeout, whereas the
//! kernel closes the TCP connections of a crashed process at once.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::sleep;

use super::api::{Class, LinkLimits};
use super::client_side::Channel;
use super::path::Path;
use super::status::ClassStatus;

/// Maximum connections per link for each of [`Class::Bulk`] and [`Class::Deltas`].
pub(super) const MAX_CONNECTIONS: u8 = 32;
/// Outstanding bytes at which a connection is busy: half of its average congestion window at 1 % loss.
const BUSY_BYTES: usize = 8 << 10;
/// Interval at which a waiting transfer looks for a free connection.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One permanent connection, followed by the extra ones.
pub(super) struct Pool(Vec<Channel>);

impl Pool {
    pub(super) fn new(class: Class, limits: &LinkLimits, path: &Arc<Path>) -> Self {
        Self((0..Self::size(class)).map(|index| Channel::new(class, index, limits, path.clone())).collect())
    }

    /// Returns the maximum number of connections.
    pub(super) fn size(class: Class) -> u8 {
        if class == Class::Request { 1 } else { MAX_CONNECTIONS }
    }

    pub(super) fn permanent(&self) -> &Channel {
        &self.0[0]
    }

    pub(super) fn channel(&self, index: u8) -> &Channel {
        &self.0[usize::from(index)]
    }

    /// Closes all connections. The permanent one then reconnects.
    pub(super) fn close(&self) {
        for channel in &self.0 {
            channel.outgoing.close();
        }
    }

    /// Returns the connections that may carry a request of `size` bytes; none if it belongs on the permanent one.
    fn candidates(&self, size: usize) -> &[Channel] {
        let permanent = self.permanent();
        match permanent.class {
            _ if !permanent.path.is_distant() || !permanent.pending.is_accepting() => &[],
            Class::Deltas => &self.0,
            // The permanent connection stays free for small calls.
            Class::Bulk if size >= BUSY_BYTES => &self.0[1..],
            Class::Bulk | Class::Request => &[],
        }
    }

    /// Picks the first free connection, so that surplus ones fall idle and close. If all are busy, picks the one with
    /// the fewest outstanding bytes.
    pub(super) fn pick(&self, size: usize) -> &Channel {
        let candidates = self.candidates(size);
        if let Some(free) = candidates.iter().find(|channel| is_free(channel)) {
            return free;
        }
        if self.permanent().class == Class::Deltas {
            // Twice the present need, because the sender's window grows during the handshakes.
            let outstanding: usize = candidates.iter().map(|channel| channel.pending.bytes()).sum();
            for channel in candidates.iter().take(2 * outstanding / BUSY_BYTES).skip(1) {
                channel.request_open();
            }
        }
        let connected = candidates.iter().filter(|channel| channel.pending.is_accepting());
        connected.min_by_key(|channel| channel.pending.bytes()).unwrap_or(self.permanent())
    }

    /// Opens another connection if a request of `size` bytes would find all busy. Returns once one is free or no
    /// handshake is left to wait for.
    pub(super) async fn ready(&self, size: usize) {
        let candidates = self.candidates(size);
        if candidates.iter().any(is_free) {
            return;
        }
        if let Some(closed) = candidates.iter().find(|channel| channel.is_extra() && !channel.active.load(Relaxed)) {
            closed.request_open();
        }
        // The handshakes of a link that has been closed never end.
        let is_opening = |channel: &Channel| channel.opening.load(Relaxed) && self.permanent().pending.is_accepting();
        while !candidates.iter().any(is_free) && candidates.iter().any(is_opening) {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn status(&self) -> ClassStatus {
        let permanent = self.permanent();
        let total =
            |counter: fn(&Channel) -> &AtomicU64| self.0.iter().map(|channel| counter(channel).load(Relaxed)).sum();
        ClassStatus {
            in_flight: self.0.iter().map(|channel| channel.pending.len()).sum(),
            in_flight_limit: permanent.limits.max_in_flight,
            queued_bytes: self.0.iter().map(|channel| channel.outgoing.len()).max().unwrap_or_default(),
            queued_bytes_limit: permanent.limits.queue(permanent.class),
            bytes_in: total(|channel| &channel.traffic.bytes_in),
            bytes_out: total(|channel| &channel.traffic.bytes_out),
            reconnects: permanent.connects.load(Relaxed).saturating_sub(1),
            timeouts: total(|channel| &channel.timeouts),
            rejected: total(|channel| &channel.rejected),
        }
    }
}

fn is_free(channel: &Channel) -> bool {
    channel.pending.is_accepting() && channel.pending.bytes() < BUSY_BYTES
}
