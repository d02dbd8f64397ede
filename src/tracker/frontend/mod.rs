//! Client-facing UDP and HTTP listeners.

pub mod http;
pub mod udp;
