//! The table of in-flight requests of one connection.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::api::{ErasedCompletion, LinkError};

/// Any thread may insert. Only the connection's task removes, except when a sender fails to queue its frame or the
/// connection is closed.
#[derive(Default)]
pub(super) struct Pending {
    table: Mutex<Table>,
    accepting: AtomicBool,
    len: AtomicUsize,
    bytes: AtomicUsize,
    overdue: AtomicUsize,
    limit: usize,
}

#[derive(Default)]
struct Table {
    accepting: bool,
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Lower bound on all deadlines. May belong to a request that has already completed.
    earliest: Option<Instant>,
    /// The ids of the requests whose hedge delay has yet to start.
    unsent: Vec<u64>,
    /// When requests become overdue, and their ids, in the order of sending. Some have already completed.
    due: VecDeque<(Instant, u64)>,
}

struct Slot {
    /// Incremented on reuse. A request id consists of the generation and the slot index.
    generation: u32,
    added: Instant,
    deadline: Instant,
    size: usize,
    is_overdue: bool,
    state: SlotState,
}

enum SlotState {
    Free,
    Waiting(Box<dyn ErasedCompletion>),
    /// The completion is running, and will be put back.
    BeingCalled,
}

impl Pending {
    /// Creates a table that rejects requests until [`accept`](Self::accept) is called.
    pub(super) fn new(limit: usize) -> Self {
        Self { limit: limit.min(u32::MAX as usize), ..Self::default() }
    }

    pub(super) fn is_accepting(&self) -> bool {
        self.accepting.load(Ordering::Acquire)
    }

    pub(super) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }

    /// Returns the sum of the requests' size hints.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns a lower bound on all deadlines.
    pub(super) fn earliest(&self) -> Option<Instant> {
        self.table.lock().earliest
    }

    /// Whether a request is overdue.
    pub(super) fn has_overdue(&self) -> bool {
        self.overdue.load(Ordering::Relaxed) > 0
    }

    /// Makes the requests that were added since the last call overdue after `hedge_delay`.
    pub(super) fn start_hedge_delay(&self, hedge_delay: Duration) {
        let Table { unsent, due, .. } = &mut *self.table.lock();
        if !unsent.is_empty() {
            let at = Instant::now() + hedge_delay;
            due.extend(unsent.drain(..).map(|id| (at, id)));
        }
    }

    /// Returns when the next request becomes overdue.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let mut table = self.table.lock();
        while let Some(&(due, id)) = table.due.front() {
            if table.find(id).is_some() {
                return Some(due);
            }
            table.due.pop_front();
        }
        None
    }

    /// Accepts requests from now on.
    pub(super) fn accept(&self) {
        self.table.lock().accepting = true;
        self.accepting.store(true, Ordering::Release);
    }

    /// Stops accepting requests and fails all pending ones. Returns their number.
    pub(super) fn reject(&self, error: LinkError) -> usize {
        let mut failed = Vec::new();
        {
            let mut table = self.table.lock();
            self.accepting.store(false, Ordering::Release);
            table.accepting = false;
            table.earliest = None;
            table.unsent.clear();
            table.due.clear();
            for at in 0..table.slots.len() {
                failed.extend(self.release(&mut table, at));
            }
        }
        fail(failed, error)
    }

    /// Adds a request, and returns its id.
    ///
    /// # Errors
    /// Returns the completion if the table is closed or full.
    pub(super) fn insert(
        &self,
        timeout: Duration,
        may_be_overdue: bool,
        size: usize,
        completion: Box<dyn ErasedCompletion>,
    ) -> Result<u64, (Box<dyn ErasedCompletion>, LinkError)> {
        let now = Instant::now();
        let deadline = now.checked_add(timeout).unwrap_or(now);
        let mut table = self.table.lock();
        if !table.accepting {
            return Err((completion, LinkError::NotConnected));
        }
        let at = match table.free.pop() {
            Some(at) => at as usize,
            None if table.slots.len() >= self.limit => return Err((completion, LinkError::Overloaded)),
            None => {
                let state = SlotState::Free;
                table.slots.push(Slot { generation: 0, added: now, deadline, size, is_overdue: false, state });
                table.slots.len() - 1
            }
        };
        if table.earliest.is_none_or(|earliest| deadline < earliest) {
            table.earliest = Some(deadline);
        }
        self.len.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(size, Ordering::Relaxed);
        let slot = &mut table.slots[at];
        slot.added = now;
        slot.deadline = deadline;
        slot.size = size;
        slot.state = SlotState::Waiting(completion);
        let id = u64::from(slot.generation) << 32 | at as u64;
        if may_be_overdue {
            table.unsent.push(id);
        }
        Ok(id)
    }

    /// Returns when a pending request was added.
    pub(super) fn added(&self, id: u64) -> Option<Instant> {
        let table = self.table.lock();
        Some(table.slots[table.find(id)?].added)
    }

    /// Removes a request and returns its completion.
    pub(super) fn finish(&self, id: u64) -> Option<Box<dyn ErasedCompletion>> {
        let mut table = self.table.lock();
        let at = table.find(id)?;
        self.release(&mut table, at)
    }

    /// Borrows the completion of a request that stays in flight. Must be followed by [`put_back`](Self::put_back).
    pub(super) fn borrow(&self, id: u64) -> Option<Box<dyn ErasedCompletion>> {
        let mut table = self.table.lock();
        let at = table.find(id)?;
        match std::mem::replace(&mut table.slots[at].state, SlotState::BeingCalled) {
            SlotState::Waiting(completion) => Some(completion),
            SlotState::Free | SlotState::BeingCalled => None,
        }
    }

    /// Puts a completion back after [`borrow`](Self::borrow).
    pub(super) fn put_back(&self, id: u64, completion: Box<dyn ErasedCompletion>) {
        let mut table = self.table.lock();
        let Some(at) = table.find(id) else {
            // Its sender has failed to queue the frame meanwhile.
            drop(table);
            return completion.fail(LinkError::NotConnected);
        };
        table.slots[at].state = SlotState::Waiting(completion);
    }

    /// Marks the requests that have become overdue, and tells their completions.
    pub(super) fn notify_overdue(&self, now: Instant) {
        while let Some(id) = self.mark_overdue(now) {
            if let Some(mut completion) = self.borrow(id) {
                completion.notify_overdue();
                self.put_back(id, completion);
            }
        }
    }

    /// Marks the next request that has become overdue, and returns its id.
    fn mark_overdue(&self, now: Instant) -> Option<u64> {
        let mut table = self.table.lock();
        while let Some((_, id)) = table.due.pop_front_if(|(due, _)| *due <= now) {
            if let Some(at) = table.find(id) {
                table.slots[at].is_overdue = true;
                self.overdue.fetch_add(1, Ordering::Relaxed);
                return Some(id);
            }
        }
        None
    }

    /// Fails the requests whose deadline has passed, and returns how many there were.
    pub(super) fn expire(&self, now: Instant) -> usize {
        let mut failed = Vec::new();
        {
            let mut table = self.table.lock();
            if table.earliest.is_none_or(|earliest| now < earliest) {
                return 0;
            }
            let mut earliest = None;
            for at in 0..table.slots.len() {
                let Slot { deadline, state: SlotState::Waiting(_), .. } = table.slots[at] else { continue };
                if deadline <= now {
                    failed.extend(self.release(&mut table, at));
                } else if earliest.is_none_or(|earliest| deadline < earliest) {
                    earliest = Some(deadline);
                }
            }
            table.earliest = earliest;
        }
        fail(failed, LinkError::Timeout)
    }

    fn release(&self, table: &mut Table, at: usize) -> Option<Box<dyn ErasedCompletion>> {
        let slot = &mut table.slots[at];
        match std::mem::replace(&mut slot.state, SlotState::Free) {
            SlotState::Free => None,
            state => {
                slot.generation = slot.generation.wrapping_add(1);
                table.free.push(at as u32);
                if self.len.fetch_sub(1, Ordering::Relaxed) == 1 {
                    table.earliest = None;
                }
                self.bytes.fetch_sub(slot.size, Ordering::Relaxed);
                if std::mem::take(&mut slot.is_overdue) {
                    self.overdue.fetch_sub(1, Ordering::Relaxed);
                }
                if let SlotState::Waiting(completion) = state { Some(completion) } else { None }
            }
        }
    }
}

impl Table {
    /// Returns the slot index of a pending request.
    fn find(&self, id: u64) -> Option<usize> {
        let at = id as u32 as usize;
        let slot = self.slots.get(at)?;
        (slot.generation == (id >> 32) as u32 && !matches!(slot.state, SlotState::Free)).then_some(at)
    }
}

/// Must be called without the table lock, because completions may send again.
fn fail(failed: Vec<Box<dyn ErasedCompletion>>, error: LinkError) -> usize {
    let count = failed.len();
    for completion in failed {
        completion.fail(error);
    }
    count
}
