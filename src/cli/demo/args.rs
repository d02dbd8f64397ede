//! The command line of `tidings demo`.

use std::ffi::OsString;

use clap::Subcommand;

use super::request::Request;
use super::{remote, run, spawn};
use crate::failure::Failure;

const EXAMPLES: &str = "\
While it runs, letters do what the commands below do from a second terminal: k kill, p pause, r restart, c cut, h heal,
j join, s status, ? help, q quit. Every action answers what clients saw of it: errors, the slowest reply, peers that were
acknowledged and are missing, and when the other nodes noticed.

Nodes reach each other through a relay in the demo, at addresses of their own (127.x.101.1 for 127.x.1.1). It needs no
root: a cut region is one for which the relay passes nothing on, in either direction, while its connections stay open.
Clients stay with the nodes of their region. Everything else is as in a real cluster: each node is a process of its own
with its own keys, and `tidings status --ops`, `tidings probe` and `tidings load` work with it.

Examples:
  tidings demo                                     six nodes in three regions, until q or Ctrl-C
  tidings demo kill eu-1                           from a second terminal
  tidings demo cut us && tidings demo heal
  tidings demo status --json
  tidings demo --nodes 4 --regions 2 --rate 200
  tidings demo --no-input --duration 30s           for scripts: plain lines, no keys";

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    order: Option<Order>,
    #[command(flatten)]
    start: run::Start,
}

// What the second terminal asks of a running demo.
#[derive(Debug, Subcommand)]
enum Order {
    /// Kill a node (SIGKILL)
    Kill(OnNode),
    /// Pause a node (SIGSTOP): it hangs, and its sockets stay open
    Pause(OnNode),
    /// Let a paused node continue (SIGCONT)
    Resume(OnNode),
    /// Start a node that was killed, or stop and start one that runs
    Restart(OnNode),
    /// Cut a region off from the others
    Cut(OnRegion),
    /// Connect all regions again
    Heal(Output),
    /// Start another node in a region
    Join(OnRegion),
    /// Show the nodes, and what clients have seen so far
    Status(Output),
    /// End the demo
    Quit(Output),
    /// Starts a program that ends with the demo
    #[command(hide = true)]
    Exec {
        /// The process of the demo
        parent: u32,
        /// What to run
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
}

#[derive(Debug, clap::Args)]
struct OnNode {
    /// The node, such as eu-1
    node: String,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, clap::Args)]
struct OnRegion {
    /// The region, such as eu
    region: String,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, clap::Args)]
struct Output {
    /// Print the answer as JSON
    #[arg(long)]
    json: bool,
}

impl Args {
    /// Runs a demo, or asks something of a running one.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        let (request, output) = match self.order {
            None => return run::run(&self.start),
            Some(Order::Exec { parent, args }) => return Err(spawn::exec(parent, &args)),
            Some(Order::Kill(it)) => (Request::Kill { node: it.node }, it.output),
            Some(Order::Pause(it)) => (Request::Pause { node: it.node }, it.output),
            Some(Order::Resume(it)) => (Request::Resume { node: it.node }, it.output),
            Some(Order::Restart(it)) => (Request::Restart { node: it.node }, it.output),
            Some(Order::Cut(it)) => (Request::Cut { region: it.region }, it.output),
            Some(Order::Heal(output)) => (Request::Heal, output),
            Some(Order::Join(it)) => (Request::Join { region: it.region }, it.output),
            Some(Order::Status(output)) => (Request::Status, output),
            Some(Order::Quit(output)) => (Request::Quit, output),
        };
        remote::ask(&request, output.json)
    }
}
