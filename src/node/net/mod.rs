//! Protocol-independent socket I/O: binding, handover across restarts, and batched datagrams.

pub mod bind;
pub mod families;
pub(crate) mod inherited;
mod kernel;
pub(crate) mod kernel_queue;
pub mod outbox;
mod yield_once;

pub(crate) use kernel::{Acceptor, Endpoint, advise_huge_pages, defer_accept, trim_heap};
pub use kernel::{Receiver, is_clock_synchronised};
pub(crate) use yield_once::yield_once;
