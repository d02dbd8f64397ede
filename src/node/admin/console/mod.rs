//! The read-only web console. Pages are rendered on the node, work without JavaScript and load no external resources.

mod events;
mod format;
mod network;
mod overview;
mod page;
#[cfg(test)]
mod palette;
mod partitions;
mod routes;
mod swarms;
mod traces;

pub(super) use routes::router;
