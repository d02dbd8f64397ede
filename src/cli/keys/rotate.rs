//! Replaces a key that all nodes share, in steps that interrupt nothing; or the placement key, which takes a restart.

use std::path::Path;

use super::error::KeysError;
use super::files::{publish, stage};
use super::node_dirs::{current_dirs, shared};
use tidings_cluster::gossip::keyring::MAX_KEYS;
use tidings_cluster::key_dir::{GOSSIP_KEYS, SECRET};
use tidings_common::files::Staged;

/// The key to rotate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum What {
    /// The key that encrypts gossip, in gossip.keys
    Gossip,
    /// The key that signs UDP connection ids, in secret; the placement key stays
    #[value(alias = "cookie")]
    ConnectionIds,
    /// The authority that signs the certificates of nodes, in ca.pem and ca.key
    Authority,
    /// The key that assigns torrents to partitions, in secret; all nodes have to be stopped for it
    Placement,
}

/// A step of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Step {
    /// Append a new key: accepted, not used yet
    Add,
    /// Put the new key first: used, the old one still accepted
    Use,
    /// Remove the old keys
    Drop,
}

/// The start of a comment at the end of a file with more than one key, which names the last step.
const MARK: &str = "# step: ";

/// The keys in a file, as hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Keys {
    /// The text before the first key: the placement key in a secret.
    prefix: String,
    /// The keys, the one in use first.
    keys: Vec<String>,
    /// The last step, if a rotation is under way.
    last: Option<Step>,
}

/// Does a step, by default the next one, and returns what the operator has to do then.
pub(super) fn rotate(dir: &Path, what: SharedKey, step: Option<Step>) -> Result<String, KeysError> {
    let mut keys = Keys::read(dir, what)?;
    let step = keys.check(step).map_err(KeysError::Usage)?;
    keys.apply(step, || hex::encode(rand::random::<[u8; 32]>())[..what.digits()].to_owned());
    let nodes = keys.write(dir, what)?;
    let again = format!("tidings keys rotate {} {}", dir.display(), what.name());
    Ok(format!("{}\n{}\n", step.done(), step.next(what.file(), nodes, &again)))
}

/// Replaces the placement key, and returns what the operator has to do then. There are no steps: nodes with different keys would
/// look for a swarm in different partitions, so they refuse each other.
pub(super) fn replace_placement_key(dir: &Path, step: Option<Step>) -> Result<String, KeysError> {
    if step.is_some() {
        return Err(KeysError::Usage("the placement key is replaced in one step: leave out --step".into()));
    }
    let mut keys = Keys::read(dir, SharedKey::ConnectionIds)?;
    keys.prefix = hex::encode(rand::random::<[u8; 16]>());
    let nodes = keys.write(dir, SharedKey::ConnectionIds)?;
    Ok(format!(
        "The placement key is replaced. Nodes with the old key refuse nodes with the new one.\n\
         Now stop all {nodes} nodes, copy {SECRET} to each, and start them again.\n"
    ))
}

/// A key that all nodes have in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SharedKey {
    Gossip,
    ConnectionIds,
}

impl SharedKey {
    fn file(self) -> &'static str {
        match self {
            Self::Gossip => GOSSIP_KEYS,
            Self::ConnectionIds => SECRET,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Gossip => "gossip",
            Self::ConnectionIds => "connection-ids",
        }
    }

    /// Hexadecimal digits of a key.
    fn digits(self) -> usize {
        match self {
            Self::Gossip => 64,
            Self::ConnectionIds => 32,
        }
    }
}

impl Step {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Use => "use",
            Self::Drop => "drop",
        }
    }

    fn done(self) -> &'static str {
        match self {
            Self::Add => "Step 1 of 3, add: a new key is accepted, but not used yet.",
            Self::Use => "Step 2 of 3, use: the new key is used, and the old one still accepted.",
            Self::Drop => "Step 3 of 3, drop: the old key is gone.",
        }
    }

    fn next(self, name: &str, nodes: usize, again: &str) -> String {
        let copy = format!("Now copy {name} to each of the {nodes} nodes and send it SIGHUP");
        match self {
            Self::Add => format!("{copy}. When all have it, run again: {again}"),
            Self::Use => format!("{copy}. When all have had it for three minutes, run again: {again}"),
            Self::Drop => format!("{copy}. Then the rotation is complete."),
        }
    }
}

impl Keys {
    fn read(dir: &Path, what: SharedKey) -> Result<Self, KeysError> {
        let name = what.file();
        Self::parse(what, &shared(dir, name)?)
            .ok_or_else(|| KeysError::Usage(format!("{name} in {} was not created by tidings keys", dir.display())))
    }

    /// Writes them for all nodes that are not revoked, and returns how many those are.
    fn write(&self, dir: &Path, what: SharedKey) -> Result<usize, KeysError> {
        let (text, nodes) = (self.to_text(), current_dirs(dir)?);
        let mut staged = Staged::default();
        for node in &nodes {
            stage(&mut staged, &node.join(what.file()), &text)?;
        }
        publish(staged, dir)?;
        Ok(nodes.len())
    }

    fn parse(what: SharedKey, text: &str) -> Option<Self> {
        let last = text.lines().find_map(|line| line.strip_prefix(MARK)).and_then(|step| match step.trim() {
            "add" => Some(Step::Add),
            "use" => Some(Step::Use),
            _ => None,
        });
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
        let mut keys: Vec<String> = lines.filter(|line| !line.is_empty()).map(str::to_owned).collect();
        let first = keys.first_mut()?;
        let prefix = match what {
            SharedKey::Gossip => String::new(),
            SharedKey::ConnectionIds if first.is_char_boundary(32) => {
                let key = first.split_off(32);
                std::mem::replace(first, key)
            }
            SharedKey::ConnectionIds => return None,
        };
        let is_key = |key: &String| key.len() == what.digits() && key.bytes().all(|digit| digit.is_ascii_hexdigit());
        let last = last.filter(|_| keys.len() > 1);
        keys.iter().all(is_key).then_some(Self { prefix, keys, last })
    }

    fn to_text(&self) -> String {
        let lines: String = self.keys.iter().map(|key| format!("{key}\n")).collect();
        let mark = self.last.map(|step| format!("{MARK}{}\n", step.name())).unwrap_or_default();
        format!("{}{lines}{mark}", self.prefix)
    }

    /// The step to do: the given one, if it is its turn, or the next one.
    fn check(&self, wanted: Option<Step>) -> Result<Step, String> {
        let due = match (self.keys.len(), self.last) {
            (0 | 1, _) => Step::Add,
            (_, Some(Step::Add)) => Step::Use,
            (_, Some(_)) => Step::Drop,
            // Keys that were written by hand have no mark, so the operator must name the step.
            (_, None) => match wanted {
                Some(Step::Add) if self.keys.len() >= MAX_KEYS => {
                    return Err(format!("there are already {MAX_KEYS} keys: remove old ones with --step drop"));
                }
                Some(step) => return Ok(step),
                None => {
                    return Err(
                        "there are several keys, and the file does not say which step is next: name it with --step"
                            .into(),
                    );
                }
            },
        };
        match wanted {
            Some(step) if step != due => {
                Err(format!("--step {} is not next: the next step is {}", step.name(), due.name()))
            }
            _ => Ok(due),
        }
    }

    fn apply(&mut self, step: Step, new_key: impl FnOnce() -> String) {
        match step {
            Step::Add => self.keys.push(new_key()),
            Step::Use => self.keys.rotate_right(1),
            Step::Drop => self.keys.truncate(1),
        }
        self.last = (step != Step::Drop).then_some(step);
    }
}
