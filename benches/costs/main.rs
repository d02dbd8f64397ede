//! The cost of features, compared with another configuration of the same build or with another tracker.
//!
//! Figures have no bounds. A bench fails only if its measurement is invalid, for example because one side did less work.

#![expect(clippy::disallowed_methods, reason = "measures real processes in real time")]

mod acl;
mod collector;
mod comparison;
mod console;
#[cfg(feature = "kafka")]
mod events;
mod latency;
mod load_step;
mod private;
mod processes;
mod refusals;
mod site;
mod traces;
mod viewers;
mod webtorrent;

use std::num::NonZeroUsize;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidings_testkit::pinned::LOAD_CORE;

use crate::processes::{pin, require};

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

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Name {
    /// CPU time and memory of rate limits and a list of 5 million torrents.
    Acl,
    /// CPU time of tracing, and latency when the collector fails.
    Traces,
    /// CPU time of the console, `tidings top` and metric scrapes.
    Console,
    /// CPU time of a refusal, relative to a served announce.
    Refusals,
    /// CPU time of exporting and replaying announce events. Needs `--features kafka` and Tansu.
    Events,
    /// CPU time and memory of private mode with 5 million peers, relative to public mode.
    Private,
    /// CPU time of a UNIT3D site's node and database. Needs MariaDB, or MySQL in TEST_MYSQLD.
    Site,
    /// CPU time and memory of WebTorrent, relative to aquatic_ws, which is installed if missing.
    Webtorrent,
    /// Latency at half capacity during expiry and snapshots, beside a bare responder.
    Latency,
    /// A step from idle to saturation. Its second figure needs root and cgroup v1.
    LoadStep,
}

impl Name {
    /// Checks for the programs that the bench needs, or installs them.
    fn prepare(self) -> Result<()> {
        match self {
            Self::Events => {
                ensure!(cfg!(feature = "kafka"), "run `cargo bench --features kafka --bench costs -- events`");
                require("tansu", "run `tests/setup tansu` and add target/tools/bin to PATH")
            }
            Self::Site => site::prepare(),
            Self::Webtorrent => webtorrent::prepare(),
            _ => Ok(()),
        }
    }

    fn run(self, rounds: Option<usize>) -> Result<()> {
        match self {
            Self::Acl => acl::run(rounds.unwrap_or(9)),
            Self::Traces => traces::run(rounds.unwrap_or(9)),
            Self::Console => console::run(),
            Self::Refusals => refusals::run(rounds.unwrap_or(7)),
            Self::Events => {
                #[cfg(feature = "kafka")]
                events::run(rounds.unwrap_or(5));
            }
            Self::Private => private::run(),
            Self::Site => site::run(),
            Self::Webtorrent => webtorrent::run(rounds.unwrap_or(3)),
            Self::Latency => latency::run(rounds.unwrap_or(3)),
            Self::LoadStep => load_step::run(rounds.unwrap_or(5))?,
        }
        Ok(())
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    ensure!(std::thread::available_parallelism()?.get() >= 2, "two cores are required to separate nodes from the load");
    for program in ["taskset", "setpriv"] {
        require(program, "install util-linux")?;
    }
    for name in &args.names {
        name.prepare()?;
    }

    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    pin(std::process::id(), LOAD_CORE);
    for name in args.names {
        println!("== {name:?}");
        name.run(args.rounds.map(NonZeroUsize::get))?;
    }
    Ok(())
}
