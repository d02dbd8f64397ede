//! The pings of a WebSocket, and what their answers say about its client.

use std::time::Duration;

use tokio::time::Instant;

/// Silence after which a client is pinged, and the interval between further pings. Some proxies close a connection
/// after 30 s without traffic.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(25);
/// The same for a client that is sent an offer, so that an absent one wastes few of them.
const PING_WITH_OFFER_AFTER: Duration = Duration::from_secs(5);
/// Time after an unanswered ping at which the client counts as silent.
const SILENT_AFTER: Duration = Duration::from_secs(10);
/// Time after an unanswered ping at which the socket is closed. WebTorrent 3.0 takes minutes to open another.
const CLOSE_AFTER: Duration = Duration::from_mins(2);

/// Any frame answers a ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Present,
    /// It may be offline for a moment, so it gets no offers but keeps its socket.
    Silent,
    Gone,
}

#[derive(Default)]
pub(super) struct Keepalive {
    unanswered: Option<Unanswered>,
    is_ping_due: bool,
    /// The answers to pings are free, or the neighbours of a client could get it closed.
    owed_pongs: u8,
}

/// The pings since the client's last frame.
#[derive(Clone, Copy)]
struct Unanswered {
    first: Instant,
    last: Instant,
}

impl Keepalive {
    /// Records a sign of life.
    pub(super) fn hear(&mut self) {
        self.unanswered = None;
        self.is_ping_due = false;
    }

    /// Records a pong, and returns whether it was asked for.
    pub(super) fn take_pong(&mut self) -> bool {
        let is_owed = self.owed_pongs > 0;
        self.owed_pongs = self.owed_pongs.saturating_sub(1);
        is_owed
    }

    /// Returns whether to send a ping now.
    pub(super) fn take_ping(&mut self) -> bool {
        let is_due = std::mem::take(&mut self.is_ping_due);
        self.owed_pongs = self.owed_pongs.saturating_add(is_due.into());
        is_due
    }

    /// Pings a client that is about to get an offer, unless it was `heard` recently. Returns whether it has.
    pub(super) fn ping_before_offer(&mut self, heard: Instant, now: Instant) -> bool {
        let is_needed = self.unanswered.is_none() && now >= heard + PING_WITH_OFFER_AFTER;
        if is_needed {
            self.ping(now);
        }
        is_needed
    }

    /// Pings the client if that is due. Returns its presence, and when to call this again.
    pub(super) fn advance(&mut self, heard: Instant, now: Instant) -> (Presence, Instant) {
        if now >= self.unanswered.map_or(heard, |pings| pings.last) + PING_INTERVAL {
            self.ping(now);
        }
        match self.unanswered {
            None => (Presence::Present, heard + PING_INTERVAL),
            Some(Unanswered { first, .. }) if now < first + SILENT_AFTER => (Presence::Present, first + SILENT_AFTER),
            Some(Unanswered { first, last }) => {
                let presence = if now < first + CLOSE_AFTER { Presence::Silent } else { Presence::Gone };
                (presence, (last + PING_INTERVAL).min(first + CLOSE_AFTER))
            }
        }
    }

    fn ping(&mut self, now: Instant) {
        let first = self.unanswered.map_or(now, |pings| pings.first);
        self.unanswered = Some(Unanswered { first, last: now });
        self.is_ping_due = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_client_is_pinged_until_it_is_gone() {
        let start = Instant::now();
        let mut keepalive = Keepalive::default();
        let mut now = start;
        let mut pings = Vec::new();
        let mut silent_at = None;
        loop {
            let (presence, next) = keepalive.advance(start, now);
            let second = (now - start).as_secs();
            if keepalive.take_ping() {
                pings.push(second);
            }
            match presence {
                Presence::Present => {}
                Presence::Silent => _ = silent_at.get_or_insert(second),
                Presence::Gone => break,
            }
            now = next;
        }
        assert_eq!(pings, [25, 50, 75, 100, 125]);
        assert_eq!(silent_at, Some(35));
        assert_eq!((now - start).as_secs(), 145);
        assert_eq!([(); 6].map(|()| keepalive.take_pong()), [true, true, true, true, true, false]);
    }
}
