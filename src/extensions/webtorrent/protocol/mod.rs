//! The WebTorrent tracker protocol: JSON messages over a WebSocket.
//!
//! WebRTC peers cannot connect to an address. A peer instead announces *offers*, which the tracker passes to other peers,
//! whose *answers* it passes back. Both contain a session description (SDP, RFC 8866).
//!
//! There is no BEP. This module follows bittorrent-tracker 11.2.3 and libtorrent 2.1.1.

mod id;
mod request;
mod response;
#[cfg(test)]
mod tests;

pub use id::Id;
pub use request::{Announce, Answer, Offer, ParseError, Request, Sdp, parse_request};
pub use response::{Relayed, announce_failure, announce_reply, scrape_failure, scrape_reply};

/// Maximum size of a client's message, in bytes. An announce of libtorrent has about 10 kB.
pub const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// Maximum size of a session description, in bytes. One for a data channel has about 1 kB.
pub const MAX_SDP_BYTES: usize = 8 << 10;
/// Offers of one announce that are relayed. libtorrent sends 10, and WebTorrent 5.
pub const MAX_OFFERS: usize = 20;
