//! The command line: a file or a folder for each subcommand, with its arguments and their `run`.

pub mod config;
pub mod demo;
mod descriptors;
pub mod doctor;
pub mod edge;
pub mod emergency;
mod failure;
pub mod keys;
pub mod list;
pub mod load;
mod ops_node;
mod output;
pub mod probe;
mod runtime;
pub mod serve;
mod service_manager;
pub mod slo;
mod small_server;
pub mod status;
mod terminal;
pub mod top;
pub mod trace;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Parser, Subcommand};

pub use failure::Failure;

/// A BitTorrent tracker, alone or in a cluster.
///
/// Without a subcommand it serves UDP and HTTP announces on port 6969, and operations on 127.0.0.1:7070.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: serve::Args,
}

// Deferred: making the arguments of all commands leaves heap that a server never gives back.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// Serve announces until Ctrl-C or SIGTERM.
    Serve(serve::Args),
    /// Print the default settings file, with a comment for every key
    Config(config::Args),
    /// Show the members of the cluster, which partitions they hold, and which are being transferred.
    Status(status::Args),
    /// Ask a node to hand off its partitions to other nodes and to stop.
    Leave(status::LeaveArgs),
    /// Create the keys of a cluster's nodes, and rotate those that the nodes share
    ///
    /// DIR is a directory on a safe machine that is not a node. It has ca.pem and ca.key, the certificate authority of the
    /// cluster, and a directory for each node, to be copied to that node:
    ///
    ///   ca.pem               the authority's certificate
    ///   node.pem, node.key   the node's certificate and its private key
    ///   gossip.keys          the keys that encrypt gossip, the same on all nodes
    ///   secret               the keys of placement and connection ids, the same on all nodes
    ///   crl.pem              which certificates are revoked, if any were
    ///
    /// With ca.key anyone can create nodes, so never copy it out of DIR.
    #[command(verbatim_doc_comment)]
    Keys(keys::Args),
    /// Show and change the access lists that all nodes share
    ///
    ///   denied-torrents    info hashes that are not served
    ///   allowed-torrents   info hashes that are served while access_list.mode is "allow"
    ///   blocked-networks   networks and addresses whose clients are not served
    ///   blocked-clients    client programs that are not served, by the beginning of their peer ids
    ///
    /// A change at one node takes effect on all nodes within a second, and on nodes that are away when they are back.
    #[command(verbatim_doc_comment)]
    List(list::Args),
    /// Make all nodes save work for a while
    ///
    /// Clients are then to announce less often, each may send fewer requests, and there are no full scrapes: see section
    /// [emergency] of the settings. It ends by itself.
    Emergency(emergency::Args),
    /// Announce to a tracker as clients do, and check every byte of its answers.
    Probe(probe::Args),
    /// Put a realistic load on a tracker and measure its answers.
    ///
    /// A peer is a pair of source address and announced port. Peers announce from many loopback addresses (127.x.y.1), each
    /// with its own socket. Towards ::1 or another host there is only one address, and only the ports distinguish peers.
    Load(load::Args),
    /// Write the rules and dashboards of this version for Prometheus and Grafana
    Slo(slo::Args),
    /// Show the nodes of a cluster and their load, live
    Top(top::Args),
    /// Run a cluster with clients on this machine, and play with failures
    Demo(demo::Args),
    /// Show the last traces of the nodes, without a collector.
    Trace(trace::Args),
    /// Check this host and its cluster, and say in plain words what will hurt.
    Doctor(doctor::Args),
    /// Steer the traffic of a site by the health of its tracker
    ///
    /// The agent runs beside the tracker. It announces through the address that all sites share, and has BIRD prefer the
    /// routes of this site while that works. It never takes the last route away: see docs/edge.md.
    Edge(edge::Args),
}

const EXAMPLES: &str = "\
Examples:
  tidings                                  serve with the defaults
  tidings demo                             a cluster on this machine, with clients, to play with failures
  tidings config > tidings.toml            write a settings file to edit
  tidings config check tidings.toml        check it
  tidings serve --config tidings.toml      serve with it
  tidings --set announce.interval=900      change one setting
  tidings status                           show the cluster as a node sees it
  tidings top                              the same and each node's load, live
  tidings probe --target udp://HOST:6969   announce to a tracker as clients do, and check its answers
  tidings doctor                           say what about this host and its node will hurt
  tidings list add denied-torrents HASH --reason WHY    stop serving a torrent, on all nodes
  tidings edge config > edge.toml          settings to steer the traffic of a site by its health
  tidings emergency begin --for 1h --reason WHY          make all nodes save work for a while
  tidings trace --slow                     list slow announces, without a collector
  TIDINGS_OPS__LISTEN=off tidings          change one setting through the environment

Point a torrent at udp://HOST:6969/announce or http://HOST:6969/announce.
Exit codes: 0 success, 1 failed, and another attempt may succeed, 2 wrong usage or settings.";

/// The command line as clap sees it, for tests that check commands in the documentation.
#[doc(hidden)]
pub fn command() -> clap::Command {
    <Cli as clap::CommandFactory>::command()
}

/// Runs the subcommand that the command line names.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let done = match cli.command {
        None => cli.serve.run(),
        Some(Command::Serve(args)) => args.run(),
        Some(Command::Config(args)) => args.run(),
        Some(Command::Status(args)) => args.run(),
        Some(Command::Leave(args)) => args.run(),
        Some(Command::Keys(args)) => args.run(),
        Some(Command::List(args)) => args.run(),
        Some(Command::Emergency(args)) => args.run(),
        Some(Command::Probe(args)) => args.run(),
        Some(Command::Load(args)) => args.run(),
        Some(Command::Slo(args)) => args.run(),
        Some(Command::Top(args)) => args.run(),
        Some(Command::Demo(args)) => args.run(),
        Some(Command::Trace(args)) => args.run(),
        Some(Command::Doctor(args)) => args.run(),
        Some(Command::Edge(args)) => args.run(),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // If even this cannot be written, there is nothing left to do.
            let _ = writeln!(io::stderr(), "error: {failure}");
            failure.exit_code()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_valid() {
        Cli::command().debug_assert();
    }

    /// As commands are deferred, a doc comment on their arguments would replace theirs.
    #[test]
    fn commands_have_the_descriptions_of_the_list() {
        let mut built = Cli::command();
        built.build();
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let about = built.find_subcommand(name).unwrap().get_about();
            assert_eq!(about.unwrap().to_string(), command.get_about().unwrap().to_string(), "{name}");
        }
    }
}
