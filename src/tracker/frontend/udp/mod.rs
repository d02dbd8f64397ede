//! UDP frontends (BEP 15). Direct and proxied sockets share one protocol handler and differ only in their I/O.

mod connection_id;
mod context;
mod direct;
mod handler;
mod overload;
mod proxied;
mod refusals;
mod repeats;

pub use connection_id::ConnectionIds;
pub use context::UdpContext;
pub use direct::UdpFrontend;
pub use proxied::ProxiedFrontend;
