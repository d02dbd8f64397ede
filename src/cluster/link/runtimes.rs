//! Chooses the runtime that drives an established connection.
//!
//! Waking another thread costs more than serving an announce. The connections for requests and deltas therefore run on
//! the same threads as the frontends and owners. Handshakes and bulk transfers, which can take long, stay off them.

use std::panic::resume_unwind;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tidings_common::task::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::connection::CloseReason;
use super::limits::Class;

/// The I/O loop of a connection.
type IoLoop = BoxFuture<'static, CloseReason>;

/// Why a connection has stopped running on one runtime.
enum Exit {
    Closed(CloseReason),
    Moved(IoLoop),
}

/// Assigns connections to the serving runtimes in round-robin order.
pub(super) struct Runtimes {
    /// Never empty.
    serving: watch::Sender<Vec<Handle>>,
    /// Counted by class, so that the busier request connections do not all meet on one thread.
    request_connections: AtomicUsize,
    delta_connections: AtomicUsize,
}

impl Runtimes {
    /// Starts with the current runtime.
    pub(super) fn new() -> Self {
        Self {
            serving: watch::Sender::new(vec![Handle::current()]),
            request_connections: AtomicUsize::new(0),
            delta_connections: AtomicUsize::new(0),
        }
    }

    pub(super) fn set(&self, serving: &[Handle]) {
        assert!(!serving.is_empty(), "connections need a runtime");
        self.serving.send_replace(serving.to_vec());
    }

    /// Drives a connection until it closes or this future is dropped. A panic is passed on to the caller.
    pub(super) async fn drive(&self, class: Class, mut connection: IoLoop) -> CloseReason {
        let number = match class {
            Class::Request => self.request_connections.fetch_add(1, Relaxed),
            Class::Deltas => self.delta_connections.fetch_add(1, Relaxed),
            Class::Bulk => return connection.await,
        };
        let choose = move |serving: &[Handle]| serving[number % serving.len()].clone();
        loop {
            let mut serving = self.serving.subscribe();
            let runtime = choose(&serving.borrow());
            let id = runtime.id();
            let task = runtime.spawn(async move {
                tokio::select! {
                    biased;
                    Ok(_) = serving.wait_for(|serving| choose(serving).id() != id) => Exit::Moved(connection),
                    reason = &mut connection => Exit::Closed(reason),
                }
            });
            connection = match AbortOnDropHandle::new(task).await {
                Ok(Exit::Moved(connection)) => connection,
                Ok(Exit::Closed(reason)) => return reason,
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                // The runtime has shut down.
                Err(_) => return CloseReason::Local,
            };
        }
    }
}
