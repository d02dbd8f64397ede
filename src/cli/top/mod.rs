//! `tidings top`: the nodes of a cluster and their load, live.
//!
//! `source` makes a `view` of what nodes report; `table` prints it once, and `screen` draws it again and again.

mod run;
mod screen;
mod source;
mod table;
mod view;

pub use run::Args;
pub(super) use source::Source;
pub(super) use view::{NodeView, View};
