//! `tidings keys`: creates the keys of a cluster's nodes, and rotates those that they share.

mod authority;
mod authority_rotation;
mod error;
mod files;
mod ledger;
mod node_dirs;
mod renewal;
mod revocation;
mod rotate;

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use clap::Subcommand;

use super::failure::Failure;
use super::output::print;
use authority::{CA_KEY, DAY, now};
use error::KeysError;
use node_dirs::SharedFiles;
pub(super) use renewal::not_after;
use rotate::{SharedKey, Step, What};
use tidings_cluster::key_dir::{CA, CERT};
use tidings_common::files::Staged;

/// The longest pause between two looks at the certificates.
const PAUSE: Duration = Duration::from_secs(3600);

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings keys init ~/tracker-keys --node eu-1 eu-2 us-1
  tidings keys add ~/tracker-keys --node us-2
  tidings keys rotate ~/tracker-keys gossip
  tidings keys renew ~/tracker-keys
  tidings keys revoke ~/tracker-keys --node us-2

Then copy ~/tracker-keys/eu-1 to the node eu-1 and set cluster.keys to its path there, and so on for each node.")]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create an authority, new shared keys, and a directory for each node
    Init(Init),
    /// Create directories for further nodes of a cluster
    Add(Nodes),
    /// Create new certificates for nodes before the old ones expire
    Renew(Renew),
    /// Exclude nodes: no other node accepts their certificates any more
    Revoke(Revoke),
    /// Replace a key that all nodes share, or the authority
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
    /// The directory with the keys of the whole cluster
    dir: PathBuf,
    /// The nodes, by node.id
    #[arg(long = "node", value_name = "ID", required = true, num_args = 1..)]
    nodes: Vec<String>,
    #[command(flatten)]
    validity: Validity,
}

#[derive(Clone, Copy, Debug, clap::Args)]
struct Validity {
    /// How long the certificates are valid, up to 7300 days
    #[arg(long = "days", value_name = "DAYS", default_value = "365", value_parser = parse_days)]
    valid: Duration,
}

fn parse_days(text: &str) -> Result<Duration, String> {
    let days = text.parse().ok().filter(|days: &f64| *days > 0.0 && *days <= 7300.0);
    days.map(|days| DAY.mul_f64(days)).ok_or_else(|| "write a number of days, up to 7300".into())
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
A node logs a warning every day from 30 days before its certificate expires; tidings_cluster_certificate_expires_soon is 1 then.
Nodes take up changed files in their cluster.keys within seconds, and their links go on.")]
struct Renew {
    /// The directory with the keys of the whole cluster
    dir: PathBuf,
    /// The nodes, by node.id [default: all]
    #[arg(long = "node", value_name = "ID", num_args = 1..)]
    nodes: Vec<String>,
    #[command(flatten)]
    validity: Validity,
    /// Keep running, and renew each certificate when a third of --days is left
    #[arg(long)]
    watch: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
All certificates that were ever made for the nodes are revoked. The list goes from any one node to all others by gossip.")]
struct Revoke {
    /// The directory with the keys of the whole cluster
    dir: PathBuf,
    /// The nodes, by node.id
    #[arg(long = "node", value_name = "ID", required = true, num_args = 1..)]
    nodes: Vec<String>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
There are three steps. After each, copy the changed file to all nodes and send them SIGHUP:
  add    a new key is accepted, but not used yet
  use    the new key is used, the old one still accepted
  drop   the old key is no longer accepted
Do each step only after the last one has reached every node; then nothing is interrupted. Without --step the next step is
done. After `use`, wait three minutes before `drop`: clients may still have a connection id made with the old key.

The placement key is the exception: it is replaced in one step, and all nodes have to be stopped and started again.")]
struct Rotate {
    /// The directory with the keys of the whole cluster
    dir: PathBuf,
    /// The key to replace
    what: What,
    /// The step, if not the next one
    #[arg(long)]
    step: Option<Step>,
    #[command(flatten)]
    validity: Validity,
}

/// Creates keys for those of the nodes that have none in `dir` yet.
///
/// # Errors
/// See [`Failure`].
pub(super) fn ensure(dir: &Path, nodes: &[String]) -> Result<(), Failure> {
    let nodes = Nodes { dir: dir.to_owned(), nodes: nodes.to_vec(), validity: Validity { valid: DAY * 365 } };
    nodes.complete()?;
    Ok(())
}

impl Args {
    /// Creates or rotates keys.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn run(self) -> Result<(), Failure> {
        if let Action::Renew(Renew { dir, nodes, validity: Validity { valid }, watch: true }) = &self.action {
            // An error at the start ends the command; later, the next attempt may succeed.
            let mut renewed = Ok(renewal::renew_due(dir, nodes, *valid)?);
            loop {
                match renewed {
                    Ok(text) => _ = print(&text.unwrap_or_default())?,
                    Err(error) => eprintln!("error: {error}"),
                }
                sleep((*valid / 30).min(PAUSE));
                renewed = renewal::renew_due(dir, nodes, *valid);
            }
        }
        print(&self.action.run()?)?;
        Ok(())
    }
}

impl Action {
    /// Returns the text to print.
    fn run(self) -> Result<String, KeysError> {
        match self {
            Self::Init(Init { nodes, if_missing: false }) => nodes.init(),
            Self::Init(Init { nodes, if_missing: true }) => nodes.complete(),
            Self::Add(nodes) => nodes.add(),
            Self::Renew(Renew { dir, nodes, validity, .. }) => renewal::renew(&dir, &nodes, validity.valid),
            Self::Revoke(Revoke { dir, nodes }) => revocation::revoke(&dir, &nodes),
            Self::Rotate(Rotate { dir, what, step, validity }) => match what {
                What::Gossip => rotate::rotate(&dir, SharedKey::Gossip, step),
                What::ConnectionIds => rotate::rotate(&dir, SharedKey::ConnectionIds, step),
                What::Authority => authority_rotation::rotate(&dir, step, validity.valid),
                What::Placement => rotate::replace_placement_key(&dir, step),
            },
        }
    }
}

impl Nodes {
    fn init(&self) -> Result<String, KeysError> {
        let Self { dir, nodes, validity } = self;
        node_dirs::check_new(dir, nodes)?;
        node_dirs::check_no_authority(dir)?;
        let authority = authority::Authority::new(now())?;
        files::make_dir(dir)?;
        let shared = SharedFiles::random();
        let mut staged = Staged::default();
        files::stage(&mut staged, &dir.join(CA), &authority.certificate)?;
        files::stage(&mut staged, &dir.join(CA_KEY), &authority.key)?;
        for id in nodes {
            node_dirs::make_node(dir, id, &authority, &shared, validity.valid, &mut staged)?;
        }
        files::publish(staged, dir)?;
        Ok(format!("{}Keep {}/ca.key off the nodes: anyone who has it can create nodes.\n", self.made(), dir.display()))
    }

    /// Does what is missing: `init`, `add` for nodes that have no keys yet, or nothing.
    fn complete(&self) -> Result<String, KeysError> {
        let Self { dir, nodes, validity } = self;
        if node_dirs::check_no_authority(dir).is_ok() {
            return self.init();
        }
        let missing: Vec<_> = nodes.iter().filter(|id| !dir.join(id).join(CERT).exists()).cloned().collect();
        if missing.is_empty() {
            return Ok(format!("All {} nodes have keys in {}; they stay as they are.\n", nodes.len(), dir.display()));
        }
        node_dirs::check_new(dir, &missing)?;
        let shared = SharedFiles::load_or_random(dir, &missing)?;
        Self { dir: dir.clone(), nodes: missing, validity: *validity }.make(&shared)
    }

    fn add(&self) -> Result<String, KeysError> {
        node_dirs::check_new(&self.dir, &self.nodes)?;
        self.make(&SharedFiles::load(&self.dir)?)
    }

    /// Makes the directories of the nodes.
    fn make(&self, shared: &SharedFiles) -> Result<String, KeysError> {
        let Self { dir, nodes, validity } = self;
        let authority = authority::Authority::load(dir, CA_KEY)?;
        let mut staged = Staged::default();
        for id in nodes {
            node_dirs::make_node(dir, id, &authority, shared, validity.valid, &mut staged)?;
        }
        files::publish(staged, dir)?;
        Ok(self.made())
    }

    fn made(&self) -> String {
        let lines: String = self.nodes.iter().map(|id| format!("  {}\n", self.dir.join(id).display())).collect();
        format!(
            "Created the keys of {} nodes:\n{lines}Copy each directory to its node and set cluster.keys to its path there.\n",
            self.nodes.len()
        )
    }
}

#[cfg(test)]
mod tests;
