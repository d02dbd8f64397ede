//! `tidings trace`: lists, displays and exports the traces that nodes retain in memory.

mod announce;
pub mod list;
pub mod otlp;
pub mod waterfall;

pub use self::announce::{Announced, announce};
