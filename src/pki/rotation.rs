//! Rotation of the symmetric keys that all nodes share, and of the CA.
//!
//! The CA is rotated without downtime: nodes trust both CAs, get certificates from the new one, then drop the old one.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_cluster::gossip_transport::keyring::MAX_KEYS;
use tidings_cluster::key_dir::{CA, GOSSIP_KEYS, SECRET};
use tidings_common::files::Staged;

use super::authority::{Authority, CA_KEY, CA_NEXT_KEY, CA_OLD_KEY, now};
use super::error::PkiError;
use super::files::{publish, read, remove, rename, replace, stage};
use super::node_dirs::{current_dirs, members, renew_node, shared};
use super::revocation::write_crls;

/// File name of the incoming CA's certificate.
const CA_NEXT: &str = "ca.next.pem";

/// A key that can be rotated without downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(const_into_str, serialize_all = "kebab-case")]
pub enum RotatedKey {
    Gossip,
    ConnectionIds,
    Authority,
}

impl RotatedKey {
    pub const ALL: [Self; 3] = [Self::Gossip, Self::ConnectionIds, Self::Authority];
}

/// A completed rotation step and the number of node directories it updated.
pub struct Rotation {
    pub step: Step,
    pub nodes: usize,
}

/// One of the three steps of a rotation without downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, clap::ValueEnum, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum Step {
    /// Accept the new key without using it yet
    Add,
    /// Use the new key and keep accepting the old one
    Use,
    /// Stop accepting the old key
    Drop,
}

/// Prefix of the trailing comment that records the last step of a rotation in progress.
const STEP_MARKER: &str = "# step: ";

/// A file of hex-encoded keys.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyFile {
    /// Text before the first key. In the `secret` file, this is the placement key.
    prefix: String,
    /// The active key comes first.
    keys: Vec<String>,
    /// The last completed step, if a rotation is in progress.
    last: Option<Step>,
}

/// Performs the next step in `dir`, which must equal `requested` if that is given. `validity` is that of new certificates.
///
/// The caller must know that all nodes have the previous step. On an issuer, a [`Rollout`](crate::Rollout) finds that out.
pub fn rotate(dir: &Path, key: RotatedKey, requested: Option<Step>, validity: Duration) -> Result<Rotation, PkiError> {
    let step = next_step(dir, key, requested)?;
    let nodes = match key {
        RotatedKey::Gossip => rotate_shared_key(dir, SharedKey::Gossip, step)?,
        RotatedKey::ConnectionIds => rotate_shared_key(dir, SharedKey::ConnectionIds, step)?,
        RotatedKey::Authority => rotate_authority(dir, step, validity)?,
    };
    Ok(Rotation { step, nodes })
}

/// Returns the step that is due, which must equal `requested` if that is given.
pub(super) fn next_step(dir: &Path, key: RotatedKey, requested: Option<Step>) -> Result<Step, PkiError> {
    match key {
        RotatedKey::Gossip => KeyFile::read(dir, SharedKey::Gossip)?.next_step(requested),
        RotatedKey::ConnectionIds => KeyFile::read(dir, SharedKey::ConnectionIds)?.next_step(requested),
        RotatedKey::Authority => next_authority_step(dir).check_requested(requested),
    }
}

/// Returns the number of node directories updated.
fn rotate_shared_key(dir: &Path, kind: SharedKey, step: Step) -> Result<usize, PkiError> {
    let mut keys = KeyFile::read(dir, kind)?;
    keys.apply(step, || hex::encode(rand::random::<[u8; 32]>())[..kind.digits()].to_owned());
    keys.write(dir, kind)
}

/// Replaces the placement key and returns the number of node directories updated.
///
/// This cannot be done gradually: nodes with different keys map swarms to different partitions and reject each other.
pub fn replace_placement_key(dir: &Path) -> Result<usize, PkiError> {
    let mut keys = KeyFile::read(dir, SharedKey::ConnectionIds)?;
    keys.prefix = hex::encode(rand::random::<[u8; 16]>());
    keys.write(dir, SharedKey::ConnectionIds)
}

/// A symmetric key, which has a [`KeyFile`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SharedKey {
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

    /// Key length in hex digits.
    fn digits(self) -> usize {
        match self {
            Self::Gossip => 64,
            Self::ConnectionIds => 32,
        }
    }
}

impl Step {
    /// Returns this step, unless the operator requested a different one.
    fn check_requested(self, requested: Option<Self>) -> Result<Self, PkiError> {
        match requested {
            Some(requested) if requested != self => Err(PkiError::StepOutOfOrder { requested, next: self }),
            _ => Ok(self),
        }
    }
}

impl KeyFile {
    fn read(dir: &Path, kind: SharedKey) -> Result<Self, PkiError> {
        let name = kind.file();
        Self::parse(kind, &shared(dir, name)?).ok_or_else(|| PkiError::InvalidKeyFile { dir: dir.to_owned(), name })
    }

    /// Writes the file to all [`current_dirs`] and returns their number.
    fn write(&self, dir: &Path, kind: SharedKey) -> Result<usize, PkiError> {
        let text = self.to_text();
        let nodes = current_dirs(dir)?;
        let mut staged = Staged::default();
        for node in &nodes {
            stage(&mut staged, &node.join(kind.file()), &text)?;
        }
        publish(staged, dir)?;
        Ok(nodes.len())
    }

    fn parse(kind: SharedKey, text: &str) -> Option<Self> {
        let mark = text.lines().find_map(|line| line.strip_prefix(STEP_MARKER)).map(str::trim);
        let last = [Step::Add, Step::Use].into_iter().find(|step| mark == Some(step.into_str()));
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
        let mut keys: Vec<String> = lines.filter(|line| !line.is_empty()).map(str::to_owned).collect();
        let first = keys.first_mut()?;
        let prefix = match kind {
            SharedKey::Gossip => String::new(),
            SharedKey::ConnectionIds if first.is_char_boundary(32) => {
                let key = first.split_off(32);
                std::mem::replace(first, key)
            }
            SharedKey::ConnectionIds => return None,
        };
        let is_key = |key: &String| key.len() == kind.digits() && key.bytes().all(|digit| digit.is_ascii_hexdigit());
        let last = last.filter(|_| keys.len() > 1);
        keys.iter().all(is_key).then_some(Self { prefix, keys, last })
    }

    fn to_text(&self) -> String {
        let lines: String = self.keys.iter().map(|key| format!("{key}\n")).collect();
        let mark = self.last.map(|step| format!("{STEP_MARKER}{}\n", step.into_str())).unwrap_or_default();
        format!("{}{lines}{mark}", self.prefix)
    }

    fn next_step(&self, requested: Option<Step>) -> Result<Step, PkiError> {
        let next = match (self.keys.len(), self.last) {
            (0 | 1, _) => Step::Add,
            (_, Some(Step::Add)) => Step::Use,
            (_, Some(_)) => Step::Drop,
            (MAX_KEYS.., None) if requested == Some(Step::Add) => return Err(PkiError::TooManyKeys),
            // A hand-edited file has no step marker.
            (_, None) => requested.ok_or(PkiError::AmbiguousStep)?,
        };
        next.check_requested(requested)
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

/// Returns the number of node directories updated.
fn rotate_authority(dir: &Path, step: Step, validity: Duration) -> Result<usize, PkiError> {
    let nodes = members(dir)?.len();
    match step {
        Step::Add => add(dir)?,
        Step::Use => activate(dir, validity)?,
        Step::Drop => drop_old(dir)?,
    }
    Ok(nodes)
}

/// Derived from the files present, so that an interrupted step is repeated.
fn next_authority_step(dir: &Path) -> Step {
    let exists = |name: &str| dir.join(name).exists();
    match (exists(CA_NEXT_KEY), exists(CA_OLD_KEY)) {
        (true, _) => Step::Use,
        (false, true) => Step::Drop,
        (false, false) => Step::Add,
    }
}

fn add(dir: &Path) -> Result<(), PkiError> {
    let authority = Authority::new(now())?;
    let trusted = format!("{}{}", read(&dir.join(CA))?, authority.certificate);
    replace(&dir.join(CA_NEXT), &authority.certificate)?;
    write_trust_bundle(dir, &trusted)?;
    replace(&dir.join(CA_NEXT_KEY), &authority.key)?;
    write_crls(dir)?;
    Ok(())
}

fn activate(dir: &Path, validity: Duration) -> Result<(), PkiError> {
    let authority = Authority::load(dir, CA_NEXT_KEY)?;
    for id in members(dir)? {
        renew_node(dir, &id, &authority, validity)?;
    }
    if !dir.join(CA_OLD_KEY).exists() {
        // A copy, because an issuer that is interrupted here must still be able to sign.
        replace(&dir.join(CA_OLD_KEY), &read(&dir.join(CA_KEY))?)?;
    }
    rename(&dir.join(CA_NEXT_KEY), &dir.join(CA_KEY))
}

fn drop_old(dir: &Path) -> Result<(), PkiError> {
    write_trust_bundle(dir, &read(&dir.join(CA_NEXT))?)?;
    remove(&dir.join(CA_OLD_KEY))?;
    write_crls(dir)?;
    remove(&dir.join(CA_NEXT))
}

/// Writes the trust bundle to `dir` and to every member's directory.
fn write_trust_bundle(dir: &Path, text: &str) -> Result<(), PkiError> {
    replace(&dir.join(CA), text)?;
    members(dir)?.iter().try_for_each(|id| replace(&dir.join(id).join(CA), text))
}
