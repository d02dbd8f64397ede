//! The section `[plays]` of the settings of `tidings edge`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::Deserialize;

use super::signature::Signers;

/// Who may change which sites. The example of `tidings edge config` explains each setting.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlaySettings {
    sites: Vec<String>,
    signers: PathBuf,
    pub dir: PathBuf,
    pub token_file: PathBuf,
}

impl PlaySettings {
    pub(crate) fn check(&self, node: &str) -> Result<(), String> {
        match self.sites.iter().any(|site| site == node) {
            true => Ok(()),
            false => Err(format!("plays.sites must hold the node of this site, {node:?}")),
        }
    }

    /// The names of all sites.
    pub fn sites(&self) -> BTreeSet<String> {
        self.sites.iter().cloned().collect()
    }

    pub fn signers(&self) -> Signers {
        Signers { list: self.signers.clone(), dir: self.dir.clone() }
    }

    /// The audit log of a site.
    pub fn audit(&self) -> PathBuf {
        self.dir.join("audit.jsonl")
    }

    /// The file with the state that results from the plays.
    pub fn state(&self) -> PathBuf {
        self.dir.join("plays.json")
    }
}
