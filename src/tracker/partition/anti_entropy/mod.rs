//! Anti-entropy: detects and repairs differences between two copies of a partition.
//!
//! * [`pull`] runs on the node being repaired, and [`source`] answers its requests.
//! * [`digest`]s locate differences in time, and [`sketch`]es identify the differing records.
//! * [`scan`] reads a copy incrementally, in an order shared by all nodes.
//!
//! The partition manager schedules pulls. See docs/design/replication.md.
//!
//! Records are not indexed by stamp, because that would add a quarter to their memory. A repair therefore scans the
//! whole partition, however small the difference is.

pub mod digest;
pub mod pull;
pub mod scan;
pub mod sketch;
pub mod source;
