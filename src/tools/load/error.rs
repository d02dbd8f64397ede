//! Load generator errors.

use std::io;
use std::net::{IpAddr, SocketAddr};

/// A local failure that aborts a run. Timeouts and bad responses are counted in [`crate::Stats`] instead.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A source socket could not be opened, usually for lack of file descriptors.
    #[error("cannot open a UDP socket on {local} (too many sources?)")]
    Bind { local: IpAddr, source: io::Error },
    /// A UDP socket could not be connected, usually because there is no route.
    #[error("cannot connect to {target}")]
    Connect { target: SocketAddr, source: io::Error },
    /// Creating, registering with or waiting on epoll failed.
    #[error("epoll failed")]
    Poll(#[source] io::Error),
    /// A bug in the generator.
    #[error("a worker thread panicked; please report this bug")]
    WorkerPanicked,
}
