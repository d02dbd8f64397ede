//! Anti-entropy: detects and repairs differences between two copies of a partition.
//!
//! * [`scan`] reads a copy incrementally, in an order shared by all nodes.
//! * [`digest`] summarises a copy for comparison.
//! * [`pull`] runs on the node being repaired, and fetches differing buckets as a series of [`chunk`]s.
//!
//! The partition manager schedules comparisons, and the `serving` module handles their requests on the source node.

pub mod chunk;
pub mod digest;
pub mod pull;
pub mod scan;
