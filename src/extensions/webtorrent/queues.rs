//! The queues of one socket: the offers and answers that wait until it can take them, and the messages that wait to be
//! written.
//!
//! Replies go before offers and answers, because libtorrent never announces again if it misses one.

use std::collections::VecDeque;
use std::task::{Context, Waker};

use parking_lot::Mutex;
use tidings_cluster::NodeId;
use tidings_telemetry::trace::RequestTrace;
use tidings_tracker::access::{Charge, Full, Pool, Share};

use super::relay::{Signal, SignalKind};
use crate::owner::HostHash;

/// Bytes that may wait for one socket.
const CAPACITY: usize = 256 << 10;

/// A signal that has reached its recipient's node.
pub(super) struct ArrivedSignal {
    pub(super) signal: Signal,
    pub(super) from_node: NodeId,
    pub(super) trace: Option<Box<RequestTrace>>,
}

pub(super) struct Inbox {
    /// The host that has the socket.
    host: HostHash,
    /// The bytes in all inboxes of the node.
    pool: Pool,
    waiting: Mutex<Waiting>,
}

/// What a signal takes of all inboxes.
struct Charges {
    _recipient: Charge,
    _sender: Option<Charge>,
}

struct Waiting {
    arrivals: VecDeque<(ArrivedSignal, Charges)>,
    bytes: Share,
    /// How many of the arrivals were there at the last call of [`Inbox::take_stale`].
    stale: usize,
    has_new_offer: bool,
    waker: Option<Waker>,
}

impl Inbox {
    pub(super) fn new(host: HostHash, pool: Pool) -> Self {
        let bytes = Share::new(CAPACITY);
        let waiting = Waiting { arrivals: VecDeque::new(), bytes, stale: 0, has_new_offer: false, waker: None };
        Self { host, pool, waiting: Mutex::new(waiting) }
    }

    /// Queues a signal, or returns it if its share of this inbox or of all inboxes is used up.
    pub(super) fn push(&self, arrival: ArrivedSignal) -> Result<(), Box<ArrivedSignal>> {
        let Signal { kind, from_host, .. } = arrival.signal;
        let size = arrival.signal.size();
        let Ok(charge) = self.charge(kind, from_host, size) else { return Err(Box::new(arrival)) };
        let mut waiting = self.waiting.lock();
        if waiting.bytes.try_take(from_host.into(), size).is_err() {
            return Err(Box::new(arrival));
        }
        waiting.arrivals.push_back((arrival, charge));
        waiting.has_new_offer |= kind == SignalKind::Offer;
        if let Some(waker) = waiting.waker.take() {
            waker.wake();
        }
        Ok(())
    }

    /// The recipient always pays, so that it cannot fill the pool by not reading what others send.
    fn charge(&self, kind: SignalKind, sender: HostHash, size: usize) -> Result<Charges, Full> {
        let _recipient = self.pool.charge(self.host, size)?;
        let _sender = match kind {
            SignalKind::Offer => Some(self.pool.charge(sender, size)?),
            // Otherwise a client could use up the share of a seeder, by making offers and not reading the answers.
            SignalKind::Answer => None,
        };
        Ok(Charges { _recipient, _sender })
    }

    /// Wakes the task at the next signal. Returns whether an offer has arrived since the last call.
    pub(super) fn watch(&self, cx: &Context<'_>) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.waker = Some(cx.waker().clone());
        std::mem::take(&mut waiting.has_new_offer)
    }

    pub(super) fn pop(&self) -> Option<ArrivedSignal> {
        self.waiting.lock().pop()
    }

    /// Takes the signals that have waited since before the last call.
    pub(super) fn take_stale(&self) -> Vec<ArrivedSignal> {
        let mut waiting = self.waiting.lock();
        let mut stale = Vec::new();
        for _ in 0..waiting.stale {
            stale.extend(waiting.pop());
        }
        waiting.stale = waiting.arrivals.len();
        stale
    }

    pub(super) fn bytes(&self) -> usize {
        self.waiting.lock().bytes.used()
    }
}

impl Waiting {
    fn pop(&mut self) -> Option<ArrivedSignal> {
        let (arrival, _charge) = self.arrivals.pop_front()?;
        self.bytes.release(arrival.signal.from_host.into(), arrival.signal.size());
        self.stale = self.stale.saturating_sub(1);
        if self.arrivals.is_empty() {
            self.arrivals.shrink_to_fit();
        }
        Some(arrival)
    }
}

/// Backlog at which replies are dropped, in bytes. Offers and answers wait in the inbox until there is none.
const MAX_BACKLOG: usize = 256 << 10;
/// Capacity that an empty queue may keep, in messages.
const IDLE_CAPACITY: usize = 32;

#[derive(Default)]
pub(super) struct SocketOutbox {
    messages: VecDeque<String>,
    bytes: usize,
}

impl SocketOutbox {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::owner::{PeerKey, SocketId};
    use crate::protocol::{Id, MAX_SDP_BYTES};

    const POOL: usize = 4 * CAPACITY;
    const HOSTILE: u64 = 1;
    const HONEST: HostHash = HostHash { prefix: 2, id: u64::MAX };

    fn hostile(id: u64) -> HostHash {
        HostHash { prefix: HOSTILE, id }
    }

    /// Returns whether there was room for a signal of the largest size.
    fn push(inbox: &Inbox, kind: SignalKind, from_host: HostHash) -> bool {
        let signal = Signal {
            kind,
            to: PeerKey { info_hash: Id([1; 20]), peer_id: Id([2; 20]) },
            to_socket: SocketId(1),
            from_peer_id: Id([3; 20]),
            from_socket: SocketId(2),
            from_host,
            uses_up_share: false,
            offer_id: Id([4; 20]),
            sdp: "a".repeat(MAX_SDP_BYTES),
        };
        inbox.push(ArrivedSignal { signal, from_node: "a".into(), trace: None }).is_ok()
    }

    #[test]
    fn flood_from_a_prefix_leaves_room_in_each_inbox_and_on_the_node() {
        let pool = Pool::new(POOL);
        let bystander = |id: u64| HostHash { prefix: 100 + id, id: 1000 + id };
        let inboxes: Vec<_> = (0..20).map(|id| Inbox::new(bystander(id), pool.clone())).collect();
        for inbox in &inboxes {
            for id in 0..100 {
                push(inbox, SignalKind::Offer, hostile(id));
            }
            assert!(inbox.bytes() <= CAPACITY / 2);
        }
        assert!((POOL / 2..=POOL * 2 / 3).contains(&pool.used()), "{}", pool.used());
        assert!(inboxes[..5].iter().all(|inbox| push(inbox, SignalKind::Offer, HONEST)));
        drop(inboxes);
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn prefix_that_does_not_read_leaves_room_on_the_node() {
        let pool = Pool::new(POOL);
        let unread: Vec<_> = (0..200).map(|id| Inbox::new(hostile(id), pool.clone())).collect();
        for (inbox, sender) in unread.iter().cycle().zip(100..2000) {
            push(inbox, SignalKind::Offer, HostHash { prefix: sender, id: 1000 + sender });
        }
        assert!(push(&Inbox::new(HostHash { prefix: 3, id: u64::MAX - 1 }, pool), SignalKind::Offer, HONEST));
    }

    #[test]
    fn unread_answers_cost_their_sender_nothing() {
        let pool = Pool::new(POOL);
        let unread: Vec<_> = (0..200).map(|id| Inbox::new(hostile(id), pool.clone())).collect();
        assert!(!unread.iter().all(|inbox| push(inbox, SignalKind::Answer, HONEST)));
        let other = Inbox::new(HostHash { prefix: 3, id: u64::MAX - 1 }, pool);
        assert!(push(&other, SignalKind::Answer, HONEST) && push(&other, SignalKind::Offer, HONEST));
    }

    #[test]
    fn signal_is_stale_after_a_whole_period() {
        let inbox = Inbox::new(hostile(1), Pool::new(POOL));
        assert!(push(&inbox, SignalKind::Offer, HONEST) && push(&inbox, SignalKind::Offer, HONEST));
        assert_eq!(inbox.take_stale().len(), 0);
        assert!(inbox.pop().is_some() && push(&inbox, SignalKind::Offer, HONEST));
        assert_eq!([(); 3].map(|()| inbox.take_stale().len()), [1, 1, 0]);
        assert_eq!(inbox.bytes(), 0);
    }
}
