//! The order of the shared keys, which keeps a restored issuer from handing out retired ones.
//!
//! Whenever the issuer finds that the keys have changed, by a rotation or by hand, it gives them the next number, and
//! authenticates both with the CA's key. A node keeps that [`Generation`] beside its keys, and takes no earlier one. It
//! returns its keys to an issuer that is behind, which can tell that they are its own. No node can make it adopt others.

use std::fmt;
use std::path::Path;

use ring::hmac;
use serde::{Deserialize, Serialize};
use tidings_cluster::key_dir::READ_TOKEN;
use tidings_common::files::Staged;

use super::authority::{CA_KEY, CA_NEXT_KEY, CA_OLD_KEY};
use super::error::PkiError;
use super::files::{publish, read, remove, replace, stage};
use super::issuer::{Credentials, Refusal};
use super::node_dirs::{SharedFiles, current_dirs};
use super::rollout::forget_shared_keys;

/// The file with a generation, in a node's directory and in the CA's. No node ID starts with a dot.
pub(super) const GENERATION: &str = ".generation";

/// The position of a set of shared keys among those that a cluster has had.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Generation {
    number: u64,
    /// The HMAC of the number and the keys, in hexadecimal.
    tag: String,
}

/// The shared keys of a node that is ahead of its issuer.
#[derive(Clone, Deserialize, Serialize)]
pub struct NewerKeys {
    shared: SharedFiles,
    generation: Generation,
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} {}", self.number, self.tag)
    }
}

impl Generation {
    fn new(ca_key: &str, number: u64, shared: &SharedFiles) -> Self {
        let tag = hmac::sign(&mac_key(ca_key), &message(number, shared));
        Self { number, tag: hex::encode(tag) }
    }

    /// Returns `None` if the directory has none.
    fn read(dir: &Path) -> Option<Self> {
        let text = read(&dir.join(GENERATION)).ok()?;
        let (number, tag) = text.trim().split_once(' ')?;
        Some(Self { number: number.parse().ok()?, tag: tag.to_owned() })
    }

    fn is_of(&self, ca_key: &str, shared: &SharedFiles) -> bool {
        let verify = |tag: Vec<u8>| hmac::verify(&mac_key(ca_key), &message(self.number, shared), &tag).is_ok();
        hex::decode(&self.tag).is_ok_and(verify)
    }

    /// Returns the generation of `shared`, which are the keys in the CA's directory, and numbers them if they are new.
    pub(super) fn current(dir: &Path, shared: &SharedFiles) -> Result<Self, PkiError> {
        let ca_key = read(&dir.join(CA_KEY))?;
        let number = match Self::read(dir) {
            Some(known) if known.is_of(&ca_key, shared) => return Ok(known),
            Some(known) => known.number.saturating_add(1),
            None => 1,
        };
        let generation = Self::new(&ca_key, number, shared);
        replace(&dir.join(GENERATION), &generation.to_string())?;
        Ok(generation)
    }
}

fn mac_key(ca_key: &str) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, ca_key.as_bytes())
}

fn message(number: u64, shared: &SharedFiles) -> Vec<u8> {
    let mut text = format!("tidings key generation {number}\n");
    for (name, contents) in shared.keys() {
        text += &format!("{name} {}\n{contents}", contents.len());
    }
    text.into_bytes()
}

impl Credentials {
    /// Returns the keys in the node's directory `dir` if these credentials would take it back to earlier ones.
    ///
    /// # Errors
    /// If the node's keys are unreadable.
    pub fn newer_keys(&self, dir: &Path) -> Result<Option<NewerKeys>, PkiError> {
        let (Some(offered), Some(own)) = (&self.generation, Generation::read(dir)) else { return Ok(None) };
        // With the same number, the issuer has changed its keys after it had forgotten the node's.
        if offered.number > own.number || *offered == own {
            return Ok(None);
        }
        Ok(Some(NewerKeys { shared: SharedFiles::of_node(dir)?, generation: own }))
    }
}

/// Installs keys that the CA in `dir` has handed out before it was restored. Returns whether they were new to it.
///
/// # Errors
/// [`Refusal::ForeignKeys`] if they are not from this CA, or if a file cannot be read or written.
pub fn adopt_keys(dir: &Path, NewerKeys { shared, generation }: &NewerKeys) -> Result<bool, PkiError> {
    let mut ca_keys = [CA_KEY, CA_NEXT_KEY, CA_OLD_KEY].into_iter().filter_map(|name| read(&dir.join(name)).ok());
    if !ca_keys.any(|ca_key| generation.is_of(&ca_key, shared)) {
        return Err(Refusal::ForeignKeys.into());
    }
    let current = Generation::current(dir, &SharedFiles::load(dir)?)?;
    if generation.number < current.number || *generation == current {
        return Ok(false);
    }
    forget_shared_keys(dir)?;
    let mut staged = Staged::default();
    for node in current_dirs(dir)? {
        for (name, text) in shared.keys() {
            stage(&mut staged, &node.join(name), text)?;
        }
        if shared.keys().all(|(name, _)| name != READ_TOKEN) {
            remove(&node.join(READ_TOKEN))?;
        }
    }
    // The next number is also above that of any node that has taken the issuer's old keys meanwhile.
    let next = Generation::new(&read(&dir.join(CA_KEY))?, generation.number.saturating_add(1), shared);
    stage(&mut staged, &dir.join(GENERATION), &next.to_string())?;
    publish(staged, dir)?;
    Ok(true)
}
