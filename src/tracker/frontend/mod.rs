//! Client-facing UDP and HTTP listeners.

pub mod external;
pub mod http;
pub mod udp;
mod unbatched;
