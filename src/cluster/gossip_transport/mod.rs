//! Gossip transport: encrypted, authenticated datagrams with replay protection.
//!
//! Forged gossip could disturb placement and readiness, and a replayed datagram could make a dead node appear alive.
//! TLS would need a handshake for every pair of nodes, so datagrams are sealed under a shared key instead. That key
//! proves only that the sender is a member, whereas links verify its identity with a certificate.

pub mod clocks;
mod fragments;
pub mod keyring;
mod replay;
pub mod seal;
mod transport;

pub use transport::SealedTransport;
