//! Arguments of `cargo bench --bench peers --`.

use std::net::SocketAddrV4;
use std::path::PathBuf;

use clap::{Parser, Subcommand, ValueEnum};

use crate::subject::Subject;

/// Compares Tidings with aquatic, opentracker and a bare responder on pinned cores.
#[derive(Debug, Parser)]
pub struct Args {
    /// Number of rounds. Results are medians, so prefer an odd number.
    #[arg(long, default_value_t = 5, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    pub rounds: usize,
    /// Seconds of load per server and round (UDP adds up to 5 s, until the load tester's next report).
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    pub seconds: u64,
    /// Servers to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Subject::DEFAULT)]
    only: Vec<Subject>,
    /// Measurements to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Part::value_variants().to_vec())]
    parts: Vec<Part>,
    /// Also measure another build of Tidings, such as the last release, and report the ratio.
    #[arg(long, value_name = "BINARY")]
    pub reference: Option<PathBuf>,
    /// Peers per reply of the bare UDP responder [default: the lowest mean among the measured trackers]
    #[arg(long)]
    pub bare_peers: Option<usize>,
    /// Write every sample as JSON.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Update docs/results/performance.{md,svg} and the table in README.md.
    #[arg(long)]
    pub write_docs: bool,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
    /// The benchmark re-executes itself to run the bare responders.
    #[command(subcommand)]
    pub bare: Option<Bare>,
}

/// A kind of measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// UDP clients at 10,000 and 2,000 per second, and no clients. Ignores `--only`.
    Paced,
    /// UDP announces from `aquatic_udp_load_test`.
    Udp,
    /// HTTP keep-alive announces from `wrk`.
    Http,
    /// One HTTP connection per announce, against Debian's opentracker. Ignores `--only`.
    Connections,
    /// A full TLS handshake per announce, and UDP beside 500 handshakes. Ignores `--only`.
    Https,
    /// Resident memory with a million swarms.
    Memory,
}

/// The hidden subcommands.
#[derive(Debug, Clone, Copy, Subcommand)]
pub enum Bare {
    /// Answer UDP requests without looking anything up.
    #[command(hide = true)]
    BareUdp {
        /// Listen address.
        listen: SocketAddrV4,
        /// Peers in every announce reply.
        peers: usize,
    },
    /// Answer HTTP requests with a constant body.
    #[command(hide = true)]
    BareHttp {
        /// Listen address.
        listen: SocketAddrV4,
        /// Body size in bytes.
        body: usize,
    },
}

impl Args {
    /// The servers to measure. Trackers come first, because the bare responder copies their reply size.
    pub fn subjects(&self) -> impl Iterator<Item = Subject> + '_ {
        let wanted =
            |subject| self.only.contains(&subject) || (subject == Subject::Reference && self.reference.is_some());
        Subject::ALL.into_iter().filter(move |subject| wanted(*subject))
    }

    pub fn includes(&self, part: Part) -> bool {
        self.parts.contains(&part)
    }
}
