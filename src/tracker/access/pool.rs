//! Resources that the clients of all threads share.

use std::sync::Arc;

use parking_lot::Mutex;
use tidings_protocol::Host;
use tidings_telemetry::outcome::Reason;

use super::share::{Full, Share};

/// A [`Share`] whose amounts are released on drop.
#[derive(Clone)]
pub struct Pool(Arc<Mutex<Share>>);

/// What a host holds of a [`Pool`].
pub struct Charge {
    pool: Pool,
    host: Host,
    amount: usize,
}

impl Pool {
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Share::new(capacity))))
    }

    pub fn charge(&self, host: impl Into<Host>, amount: usize) -> Result<Charge, Full> {
        let host = host.into();
        self.0.lock().try_take(host, amount)?;
        Ok(Charge { pool: self.clone(), host, amount })
    }

    pub fn has_room(&self, host: impl Into<Host>, amount: usize) -> bool {
        self.0.lock().has_room(host.into(), amount)
    }

    /// Returns the reason with which to count a request that found no room. While a quarter is free, that is its
    /// sender's doing, and must not count against availability.
    pub fn shortage(&self) -> Reason {
        let share = self.0.lock();
        if share.used() < share.capacity() / 4 * 3 { Reason::OverShare } else { Reason::Overloaded }
    }

    /// Whether a host can keep what it no longer needs urgently: an eighth of the pool is free, and besides that four
    /// times what its prefix holds.
    pub fn has_plenty(&self, host: impl Into<Host>) -> bool {
        let share = self.0.lock();
        share.capacity() / 8 + 4 * share.held_by_prefix(host.into()) <= share.capacity() - share.used()
    }

    pub fn used(&self) -> usize {
        self.0.lock().used()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.pool.0.lock().release(self.host, self.amount);
    }
}
