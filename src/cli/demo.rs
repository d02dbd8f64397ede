//! Arguments of `tidings demo`.

use std::ffi::OsString;
use std::num::NonZeroU32;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Subcommand;
use tidings_tools::demo::{self, MAX_NODES, Options, REGIONS, Request, Response};
use tidings_tools::failure::Failure;
use tidings_tools::output::print;

const EXAMPLES: &str = "\
Control a running demo with the subcommands from another terminal, or with keys: k kill, p pause, w slow, r restart,
c cut, h heal, j join, s status, ? help, q quit. Each action reports the convergence time, client errors, maximum
latency and lost peers.

Nodes connect through a built-in relay (127.x.101.1 for node 127.x.1.1), so network partitions do not require root.
The relay also adds realistic round-trip times between regions, such as 90 ms between eu and us.
Cutting a region blocks its traffic in both directions without closing connections. Clients use only their own
region's nodes. Otherwise this is a real cluster: each node is a separate process with its own keys, and
`tidings status --admin`, `tidings probe` and `tidings load` all work against it.

Examples:
  tidings demo                                     six nodes in three regions, until q or Ctrl-C
  tidings demo kill eu-2                           from a second terminal
  tidings demo pause eu-2 --slow                   traces show requests going to its replicas
  tidings demo cut us && tidings demo heal
  tidings demo status --json
  tidings demo --nodes 4 --regions 2 --rate 200
  tidings demo --private                           with passkeys and accounting
  tidings demo --no-input --duration 30s           non-interactive, for scripts";

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    start: StartArgs,
}

#[derive(Debug, clap::Args)]
struct StartArgs {
    /// Number of nodes, spread evenly over the regions
    #[arg(long, value_name = "N", default_value_t = 6)]
    nodes: usize,
    /// Number of regions
    #[arg(long, value_name = "N", default_value_t = 3)]
    regions: usize,
    /// Total client requests per second
    #[arg(long, value_name = "N", default_value = "60")]
    rate: NonZeroU32,
    /// Exit after this time [default: never]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Run a private tracker, with eight users who transfer five torrents over HTTP
    #[arg(long)]
    private: bool,
    /// Do not simulate the distance between regions
    #[arg(long)]
    no_latency: bool,
    /// Print plain lines and ignore the keyboard (implied without a terminal)
    #[arg(long)]
    no_input: bool,
}

impl StartArgs {
    fn options(self) -> anyhow::Result<Options> {
        let Self { nodes, regions, rate, duration, private, no_latency, no_input } = self;
        ensure!((1..=REGIONS.len()).contains(&regions), "--regions must be between 1 and {}", REGIONS.len());
        ensure!(
            (regions..=MAX_NODES).contains(&nodes),
            "--nodes must be between --regions ({regions}) and {MAX_NODES}"
        );
        ensure!(rate.get() <= 20_000, "--rate must be at most 20000; use `tidings load` for more");
        Ok(Options { nodes, regions, rate, duration, private, no_latency, no_input })
    }
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Kill a node (SIGKILL)
    Kill(NodeArgs),
    /// Pause a node (SIGSTOP), leaving its sockets open
    Pause(PauseArgs),
    /// Resume a paused or slow node (SIGCONT)
    Resume(NodeArgs),
    /// Restart a stopped or running node
    Restart(NodeArgs),
    /// Cut a region off from the others
    Cut(RegionArgs),
    /// Reconnect all regions
    Heal(Output),
    /// Add a node to a region
    Join(RegionArgs),
    /// Show the nodes and client statistics
    Status(Output),
    /// Stop the demo
    Quit(Output),
    /// Re-execute this binary as a child that dies with the demo
    #[command(hide = true)]
    Exec {
        /// Process ID of the demo
        parent: u32,
        /// Arguments of the child
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
}

#[derive(Debug, clap::Args)]
struct NodeArgs {
    /// Node ID, such as eu-1
    node: String,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, clap::Args)]
struct PauseArgs {
    /// Node ID, such as eu-1
    node: String,
    /// Only slow the node down: pause it for 80 of every 100 ms, as a CPU quota does
    #[arg(long)]
    slow: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, clap::Args)]
struct RegionArgs {
    /// Region, such as eu
    region: String,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, clap::Args)]
struct Output {
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let (request, output) = match self.action {
            None => return demo::run(&self.start.options().map_err(Failure::Settings)?),
            Some(Action::Exec { parent, args }) => return Err(demo::exec(parent, &args)),
            Some(Action::Kill(it)) => (Request::Kill { node: it.node }, it.output),
            Some(Action::Pause(it)) if it.slow => (Request::Slow { node: it.node }, it.output),
            Some(Action::Pause(it)) => (Request::Pause { node: it.node }, it.output),
            Some(Action::Resume(it)) => (Request::Resume { node: it.node }, it.output),
            Some(Action::Restart(it)) => (Request::Restart { node: it.node }, it.output),
            Some(Action::Cut(it)) => (Request::Cut { region: it.region }, it.output),
            Some(Action::Heal(output)) => (Request::Heal, output),
            Some(Action::Join(it)) => (Request::Join { region: it.region }, it.output),
            Some(Action::Status(output)) => (Request::Status, output),
            Some(Action::Quit(output)) => (Request::Quit, output),
        };
        let text = match demo::send(&request)? {
            Response::Rejected(reason) => return Err(Failure::Settings(anyhow!(reason))),
            Response::Done(report) => output.format(&report)?,
            Response::Status(status) => output.format(&status)?,
            Response::Stopping => if output.json { "{}" } else { "Stopping the demo." }.to_owned(),
        };
        print(&format!("{text}\n"))
    }
}

impl Output {
    fn format(&self, value: &(impl serde::Serialize + ToString)) -> anyhow::Result<String> {
        if self.json {
            serde_json::to_string_pretty(value).context("cannot encode JSON")
        } else {
            Ok(value.to_string())
        }
    }
}
