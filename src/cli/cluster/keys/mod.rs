//! `tidings cluster keys`: creates, renews, revokes and rotates cluster keys.

mod rotate;

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use clap::Subcommand;
use tidings_cluster::key_dir::CRL;
use tidings_pki::{self as pki, Created, DAY};
use tidings_tools::failure::Failure;
use tidings_tools::output::{counted, print};

use self::rotate::Rotate;

/// Maximum interval between expiry checks with `renew --watch`.
const MAX_WATCH_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings cluster keys init ~/tracker-keys --node eu-1 eu-2 us-1
  tidings cluster keys add ~/tracker-keys --node us-2
  tidings cluster keys rotate ~/tracker-keys gossip
  tidings cluster keys renew ~/tracker-keys
  tidings cluster keys revoke ~/tracker-keys --node us-2

Copy each node's directory, such as ~/tracker-keys/eu-1, to that node and point cluster.keys_dir at it.")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a certificate authority, the shared keys and a directory for each node
    Init(Init),
    /// Create keys for additional nodes
    Add(Nodes),
    /// Renew node certificates
    Renew(Renew),
    /// Exclude nodes of an offline CA from the cluster. With join tokens, use `tidings cluster revoke`
    Revoke(Revoke),
    /// Rotate a shared key or the certificate authority
    Rotate(Rotate),
}

#[derive(Debug, clap::Args)]
struct Init {
    #[command(flatten)]
    nodes: Nodes,
    /// Keep existing keys and create only missing ones
    #[arg(long)]
    if_missing: bool,
}

#[derive(Debug, clap::Args)]
struct Nodes {
    /// Cluster key directory
    dir: PathBuf,
    /// Node IDs (node.id)
    #[arg(long = "node", value_name = "ID", required = true, num_args = 1..)]
    nodes: Vec<String>,
    #[command(flatten)]
    validity: Validity,
}

#[derive(Clone, Copy, Debug, clap::Args)]
struct Validity {
    /// Certificate validity in days, at most 7300
    #[arg(long = "days", value_name = "DAYS", default_value = "365", value_parser = parse_days)]
    duration: Duration,
}

fn parse_days(text: &str) -> Result<Duration, String> {
    let days = text.parse().ok().filter(|days: &f64| *days > 0.0 && *days <= 7300.0);
    days.map(|days| DAY.mul_f64(days)).ok_or_else(|| "must be a positive number of days, at most 7300".into())
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Nodes export tidings_cluster_certificate_expiry_timestamp_seconds and raise certificate_expiring for the last 30 days.
Nodes reload changed files in cluster.keys_dir within seconds, without dropping their links.")]
struct Renew {
    /// Cluster key directory
    dir: PathBuf,
    /// Node IDs (node.id) [default: all]
    #[arg(long = "node", value_name = "ID", num_args = 1..)]
    nodes: Vec<String>,
    #[command(flatten)]
    validity: Validity,
    /// Keep running and renew each certificate when a third of --days remains
    #[arg(long)]
    watch: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Revokes every certificate ever issued to the nodes. Install the revocation list on any node; gossip distributes it.")]
struct Revoke {
    /// Cluster key directory
    dir: PathBuf,
    /// Node IDs (node.id)
    #[arg(long = "node", value_name = "ID", required = true, num_args = 1..)]
    nodes: Vec<String>,
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self.action {
            Action::Renew(renew) if renew.watch => renew.watch(),
            action => print(&action.run()?),
        }
    }
}

impl Action {
    /// Returns the text to print.
    fn run(self) -> Result<String, Failure> {
        Ok(match self {
            Self::Init(Init { nodes: Nodes { dir, nodes, validity }, if_missing }) => {
                let init = if if_missing { pki::init_missing } else { pki::init };
                created_message(&dir, &pki::with_dir(&dir, || init(&dir, &nodes, validity.duration))?)
            }
            Self::Add(Nodes { dir, nodes, validity }) => {
                created_message(&dir, &pki::with_dir(&dir, || pki::add(&dir, &nodes, validity.duration))?)
            }
            Self::Renew(renew) => {
                let Renew { dir, nodes, validity, .. } = &renew;
                renew.message(&pki::with_dir(dir, || pki::renew(dir, nodes, validity.duration))?)
            }
            Self::Revoke(Revoke { dir, nodes }) => {
                revoked_message(&dir, &nodes, pki::with_dir(&dir, || pki::revoke(&dir, &nodes))?)
            }
            Self::Rotate(rotate) => rotate.run()?,
        })
    }
}

impl Renew {
    fn watch(&self) -> Result<(), Failure> {
        let renew_due = || pki::with_dir(&self.dir, || pki::renew_due(&self.dir, &self.nodes, self.validity.duration));
        // Only an error in the first round is fatal; later ones are retried.
        let mut renewed = Ok(renew_due()?);
        loop {
            match renewed {
                Ok(nodes) if nodes.is_empty() => {}
                Ok(nodes) => print(&self.message(&nodes))?,
                Err(error) => tidings_tools::output::tell(format!("error: {error}")),
            }
            sleep((self.validity.duration / 30).min(MAX_WATCH_INTERVAL));
            renewed = renew_due();
        }
    }

    fn message(&self, renewed: &[String]) -> String {
        format!(
            "Renewed {} (validity: {} days):\n{}\
             Copy node.pem and node.key to each node, which reloads them without dropping its links.\n\
             A previously revoked node needs its whole directory.\n",
            counted(renewed.len(), "certificate", "certificates"),
            self.validity.duration.div_duration_f64(DAY),
            list_dirs(&self.dir, renewed),
        )
    }
}

fn created_message(dir: &Path, Created { authority, nodes }: &Created) -> String {
    if nodes.is_empty() {
        return format!("All nodes already have keys in {}; nothing changed.\n", dir.display());
    }
    let mut message = format!(
        "Created keys for {}:\n{}Copy each directory to its node and point cluster.keys_dir at it.\n",
        counted(nodes.len(), "node", "nodes"),
        list_dirs(dir, nodes),
    );
    if *authority {
        message += &format!("Keep {}/ca.key off the nodes: anyone who has it can issue certificates.\n", dir.display());
    }
    message
}

fn revoked_message(dir: &Path, nodes: &[String], revoked: usize) -> String {
    let dir = dir.display();
    let nodes = nodes.join(", ");
    let revoked = counted(revoked, "certificate", "certificates");
    format!(
        "Revoked {revoked} of {nodes}, and updated {CRL} in every node directory.\n\
         Copy {dir}/{CRL} to the key directory of any running node and send it SIGHUP.\n\
         Gossip distributes the list, and all nodes close their links to {nodes} within seconds.\n\
         Then rotate the exposed gossip key: tidings cluster keys rotate {dir} gossip\n\
         To readmit a node: tidings cluster keys renew {dir} --node ID\n"
    )
}

fn list_dirs(dir: &Path, nodes: &[String]) -> String {
    nodes.iter().map(|id| format!("  {}\n", dir.join(id).display())).collect()
}

#[cfg(test)]
mod tests;
