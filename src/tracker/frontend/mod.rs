//! Client-facing UDP and HTTP listeners.

mod exchange;
pub mod http;
pub mod udp;
