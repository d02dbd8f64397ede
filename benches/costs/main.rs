//! The cost of features, compared with another configuration of the same build or with another tracker.
//!
//! Figures have no bounds. A bench fails only if its measurement is invalid, for example because one side did less work.

mod collector;
mod private;
mod sizes;
mod torrents;
mod traces;
mod viewers;
mod webtorrent;

use std::num::NonZeroUsize;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use tidings_testkit::binary::directory_of;
use tidings_testkit::pinned::{LOAD_CORE, pin};
use tidings_testkit::process::raise_descriptor_limit;

/// Measures what features cost. Nodes run on core 0 and the load on core 1, so both must be idle.
///
/// Set TEST_BINARY to the absolute path of a binary to measure it instead of this build.
#[derive(Debug, Parser)]
#[command(bin_name = "cargo bench --bench costs --")]
struct Args {
    /// What to measure.
    #[arg(value_enum, value_name = "NAME", required = true)]
    names: Vec<Name>,
    /// Number of rounds of the figures that are medians [default: 3 to 9, depending on the figure]
    #[arg(long)]
    rounds: Option<NonZeroUsize>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Name {
    /// CPU time of tracing, and latency when the collector fails.
    Traces,
    /// CPU time and memory of private mode with 5 million peers, relative to public mode.
    Private,
    /// CPU time and memory of WebTorrent, relative to aquatic_ws, which is installed if missing.
    Webtorrent,
    /// Memory of long lists, and time to list 100,000 torrents with their counts.
    Torrents,
    /// Imports, commands and the rarer requests, at their usual size and at ten times that.
    Sizes,
}

fn main() -> Result<()> {
    let args = Args::parse();
    ensure!(std::thread::available_parallelism()?.get() >= 2, "two cores are required to separate nodes from the load");
    for program in ["taskset", "setpriv"] {
        ensure!(directory_of(program).is_some(), "{program} is not in PATH: install util-linux");
    }
    if args.names.contains(&Name::Webtorrent) {
        webtorrent::prepare()?;
    }

    raise_descriptor_limit();
    pin(std::process::id(), LOAD_CORE);
    let rounds = args.rounds.map(NonZeroUsize::get);
    for name in args.names {
        println!("== {name:?}");
        match name {
            Name::Traces => traces::run(rounds.unwrap_or(9)),
            Name::Private => private::run(),
            Name::Sizes => sizes::run()?,
            Name::Torrents => torrents::run_all()?,
            Name::Webtorrent => webtorrent::run(rounds.unwrap_or(3)),
        }
    }
    Ok(())
}
