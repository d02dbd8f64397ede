//! `tidings trace`: shows the traces that the nodes keep; one node gathers them from all.
//!
//! `waterfall` and `list` print, `otlp` writes a file for other programs, and `announce` sends an announce that is traced.

mod announce;
mod args;
mod list;
mod otlp;
mod run;
mod waterfall;

pub use args::Args;
