//! Arguments of `tidings trace`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use crate::admin::AdminArgs;

const HELP: &str = "\
Each node retains recent sampled, slow and failed traces in memory (telemetry.trace_buffer_size), so no collector is
needed. The queried node gathers them from the others. Without --admin or --config, the address is
TIDINGS_ADMIN__LISTEN or the default, 127.0.0.1:7070.

Examples:
  List recent traces, list slow ones, or follow new ones
    tidings trace
    tidings trace --slow --admin 10.0.0.1:7070
    tidings trace --follow

  Show a trace as a waterfall, or export it for Jaeger and similar tools
    tidings trace 0af7651916cd43dd8448eb211c80319c
    tidings trace 0af7651916cd43dd8448eb211c80319c --export trace.json

  Send an announce and show its path through the cluster
    tidings trace announce 5eed5eed5eed5eed5eed5eed5eed5eed5eed5eed --at udp://10.0.0.1:6969

Exit codes: 0 success; 1 trace not found, announce failed or node unreachable; 2 invalid usage, settings or token.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(super) action: Option<Action>,
    /// Trace to show (32 hex digits); lists traces if omitted
    #[arg(value_name = "ID")]
    pub(super) id: Option<String>,
    /// List slow announces only
    #[arg(long, conflicts_with = "id")]
    pub(super) slow: bool,
    /// List failed requests only; with --slow, list both kinds
    #[arg(long, conflicts_with = "id")]
    pub(super) failed: bool,
    /// Keep listing new traces until interrupted
    #[arg(long, conflicts_with = "id")]
    pub(super) follow: bool,
    /// Maximum number of traces to list
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) limit: u16,
    #[command(flatten)]
    pub(super) common: Common,
}

// Options shared with the subcommand.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Common {
    #[command(flatten)]
    pub node: AdminArgs,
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

/// Send a traced announce and show its path through the cluster
///
/// This host's address must be in telemetry.trusted_probes on the receiving node. The announced peer accepts no
/// connections and is stopped afterwards.
#[derive(Debug, clap::Args)]
pub(super) struct AnnounceArgs {
    /// Info hash (40 hex digits)
    #[arg(value_name = "HASH")]
    pub info_hash: String,
    /// Tracker URL: udp://HOST:PORT, http://HOST:PORT/announce or https://HOST/announce; defaults to the queried node
    #[arg(long, value_name = "URL")]
    pub at: Option<String>,
    /// Maximum time to wait for the complete trace
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = humantime::parse_duration)]
    pub wait: Duration,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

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
    fn admin_flag_is_global() {
        for line in ["--admin a:1 announce ff --at udp://h:1 --json", "announce ff --at udp://h:1 --admin a:1 --json"] {
            let args = parse(line).unwrap();
            assert_eq!((args.common.node.admin.as_deref(), args.common.json), (Some("a:1"), true), "{line}");
            let Some(Action::Announce(announce)) = args.action else { panic!("no announce") };
            assert_eq!((announce.info_hash.as_str(), announce.at.as_deref()), ("ff", Some("udp://h:1")));
        }
    }

    #[test]
    fn rejects_invalid_list_options() {
        for line in ["0af7 --slow", "0af7 --follow", "--limit 0"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
