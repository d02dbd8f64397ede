//! The wire formats. Pure: bytes in, typed values out, and back. No I/O, no clock, no state.

pub mod answered_by;
pub mod bencode;
pub mod client;
pub mod query;
pub mod spp;
pub mod udp;

mod announce;
mod info_hash;
mod peer_addr;
pub use announce::{Announce, AnnounceReply, Counts, Event, PeerList, Source};
pub use info_hash::{InfoHash, InfoHashError};
pub use peer_addr::{Family, PeerAddr};
