//! Sockets without any tracker protocol: batched datagrams, and the outbox through which owners send UDP replies (and end
//! the traces of the requests they answer).

pub mod bind;
pub mod families;
pub mod inherited;
mod kernel;
pub mod kernel_queue;
pub mod outbox;
mod turn;

pub use kernel::{Endpoint, Receiver, advise_huge_pages, is_clock_synchronised};
pub use turn::yield_once;
