//! Protocol-independent socket I/O: binding, inheritance across restarts, and batched datagrams.

pub mod bind;
pub mod conntrack;
pub mod families;
pub mod inherited;
mod kernel;
pub mod kernel_queue;
pub mod outbox;
mod sampling;
mod yield_once;

pub(crate) use kernel::{Acceptor, Endpoint, Retransmissions, defer_accept, retransmissions};
pub use kernel::{BatchReceiver, advise_huge_pages, enable_timestamps, is_clock_synchronised, trim_heap};
pub(crate) use sampling::Sampling;
pub(crate) use yield_once::yield_once;
