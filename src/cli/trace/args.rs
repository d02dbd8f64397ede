//! The command line of `tidings trace`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use crate::ops_node::OpsArgs;

const HELP: &str = "\
Each node keeps its last sampled, slow and failed traces in memory (telemetry.recent_bytes), with or without a collector.
This command asks one node at its operations address, which asks the others. Without --ops and --config that is
TIDINGS_OPS__LISTEN, or else the default, 127.0.0.1:7070.

Examples:
  The last traces, then the slow ones, then new ones as they come
    tidings trace
    tidings trace --slow --ops 10.0.0.1:7070
    tidings trace --follow

  One trace as a waterfall, and as a file that Jaeger and others import
    tidings trace 0af7651916cd43dd8448eb211c80319c
    tidings trace 0af7651916cd43dd8448eb211c80319c --export trace.json

  Send an announce and show its way through the cluster
    tidings trace announce 5eed5eed5eed5eed5eed5eed5eed5eed5eed5eed --at udp://10.0.0.1:6969

Exit codes: 0 shown, 1 there is no such trace, or the announce failed, 2 wrong usage, or the node does not answer.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(subcommand)]
    pub(super) action: Option<Action>,
    /// The trace to show: 32 hexadecimal digits. Without it, traces are listed
    #[arg(value_name = "ID")]
    pub(super) id: Option<String>,
    /// List slow announces only
    #[arg(long, conflicts_with = "id")]
    pub(super) slow: bool,
    /// List failed requests only; with --slow, both
    #[arg(long, conflicts_with = "id")]
    pub(super) failed: bool,
    /// List new traces as they come, until Ctrl-C
    #[arg(long, conflicts_with = "id")]
    pub(super) follow: bool,
    /// List at most N traces, the newest
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) limit: u16,
    #[command(flatten)]
    pub(super) common: Common,
}

// Which node to ask, and what to do with its answer.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Common {
    #[command(flatten)]
    pub node: OpsArgs,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Write the trace to a file as OTLP JSON
    #[arg(long, value_name = "FILE", global = true)]
    pub export: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    Announce(AnnounceArgs),
}

/// Send one announce that is traced, and show its way through the cluster.
///
/// The node at --at must trust this host: telemetry.trusted_probes has to contain its address. The announced peer is one
/// that no client can connect to; it is stopped at the end.
#[derive(Debug, clap::Args)]
pub(super) struct AnnounceArgs {
    /// The info hash: 40 hexadecimal digits
    #[arg(value_name = "HASH")]
    pub info_hash: String,
    /// Where to announce: udp://HOST:PORT, http://HOST:PORT/announce or https://HOST/announce. Without it, at the node that
    /// is asked
    #[arg(long, value_name = "URL")]
    pub at: Option<String>,
    /// The longest wait for all parts of the trace
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = humantime::parse_duration)]
    pub wait: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn parse(line: &str) -> Result<Args, String> {
        let line = std::iter::once("trace").chain(line.split_whitespace());
        Cli::try_parse_from(line).map(|cli| cli.args).map_err(|error| error.to_string())
    }

    #[test]
    fn the_node_is_named_before_or_after_the_rest() {
        for line in ["--ops a:1 announce ff --at udp://h:1 --json", "announce ff --at udp://h:1 --ops a:1 --json"] {
            let args = parse(line).unwrap();
            assert_eq!((args.common.node.ops.as_deref(), args.common.json), (Some("a:1"), true), "{line}");
            let Some(Action::Announce(announce)) = args.action else { panic!("no announce") };
            assert_eq!((announce.info_hash.as_str(), announce.at.as_deref()), ("ff", Some("udp://h:1")));
        }
    }

    #[test]
    fn a_list_is_not_of_one_trace() {
        for line in ["0af7 --slow", "0af7 --follow", "--limit 0"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
