//! Resources that the sockets of all threads share.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::access::{Full, Share};
use crate::partition::HostHash;

/// A [`Share`] whose holdings are released on drop.
#[derive(Clone)]
pub(super) struct Pool(Arc<Mutex<Share>>);

/// What a host holds of a [`Pool`].
pub(super) struct Charge {
    pool: Pool,
    host: HostHash,
    amount: usize,
}

impl Pool {
    pub(super) fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Share::new(capacity))))
    }

    pub(super) fn charge(&self, host: HostHash, amount: usize) -> Result<Charge, Full> {
        self.0.lock().try_take(host.into(), amount)?;
        Ok(Charge { pool: self.clone(), host, amount })
    }

    pub(super) fn has_room(&self, host: HostHash, amount: usize) -> bool {
        self.0.lock().has_room(host.into(), amount)
    }

    pub(super) fn used(&self) -> usize {
        self.0.lock().used()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.pool.0.lock().release(self.host.into(), self.amount);
    }
}
