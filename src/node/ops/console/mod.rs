//! The console: pages that show the cluster to its operators. They are rendered by the node, work without JavaScript, load
//! nothing from elsewhere, and change nothing.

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
