//! The command line of `tidings doctor`.

use std::path::PathBuf;

use super::report::Check;

const HELP: &str = "\
It reads the settings as `tidings serve` would, looks at this host, and asks the node at its operations address if it runs;
what takes a running node is skipped otherwise, and named. Run it as the user that the node runs as: what the system grants
depends on that. It changes nothing.

Checks: receive-buffer, descriptors, conntrack, clock, mtu, reverse-path, ipv6, ports, keys, certificates, versions,
settings, data-directory, snapshot.

Examples:
  tidings doctor --config /etc/tidings/tidings.toml
  tidings doctor --config eu-1.toml --ops 10.0.0.2:7070 --ops 10.0.0.3:7070
  tidings doctor --config eu-1.toml --skip clock --json

Exit codes: 0 nothing is wrong, or there are only warnings, 1 an error was found, 2 wrong usage or settings.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// The settings file of the node
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// The operations address of another node, to compare with. Repeat it for several
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) ops: Vec<String>,
    /// The file with the token that nodes on other hosts want, the same for all
    #[arg(long, value_name = "FILE")]
    pub(super) token_file: Option<PathBuf>,
    /// A check to leave out. Repeat it for several
    #[arg(long, value_name = "CHECK")]
    pub(super) skip: Vec<Check>,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}
