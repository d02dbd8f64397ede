//! Client-facing UDP and HTTP listeners.

mod exchange;
pub mod external;
pub mod http;
pub mod udp;
