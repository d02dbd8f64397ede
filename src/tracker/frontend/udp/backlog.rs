//! The fill of a socket's receive buffer, as the time for which the socket has not been empty.

use std::time::Duration;

use crate::access::Access;

/// A socket that has not been empty for this long counts as a full queue.
const MAX_BACKLOG: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Backlog {
    /// An uptime.
    began: Option<Duration>,
}

impl Backlog {
    /// Notes that the socket is empty.
    pub(super) fn end(&mut self) {
        self.began = None;
    }

    /// Notes that more datagrams may be waiting at the uptime `now`.
    pub(super) fn report(&mut self, access: &Access, now: Duration) {
        let began = *self.began.get_or_insert(now);
        let length = now.saturating_sub(began);
        access.report_fill(length.div_duration_f32(MAX_BACKLOG), now);
    }
}
