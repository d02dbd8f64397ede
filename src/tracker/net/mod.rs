//! Protocol-independent socket I/O: binding, inheritance across restarts, and batched datagrams.

pub mod bind;
pub mod conntrack;
pub mod families;
pub mod inherited;
mod kernel;
pub mod kernel_queue;
mod lazy_timeout;
pub mod outbox;
mod sampling;
mod yield_once;

pub use kernel::{BatchReceiver, advise_huge_pages, defer_accept, enable_timestamps, is_clock_synchronised, trim_heap};
pub(crate) use kernel::{Endpoint, Polled, Retransmissions, retransmissions};
pub(crate) use lazy_timeout::lazy_timeout;
pub(crate) use sampling::Sampling;
pub(crate) use yield_once::yield_once;
