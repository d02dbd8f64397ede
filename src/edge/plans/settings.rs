//! The `[plans]` section of the edge settings.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::Deserialize;

use super::signature::Signers;

/// Change plan settings, documented in [`EXAMPLE`](crate::EXAMPLE).
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlanSettings {
    #[serde(rename = "sites")]
    pops: Vec<String>,
    signers_file: PathBuf,
    pub(super) state_dir: PathBuf,
    pub(super) token_file: PathBuf,
}

impl PlanSettings {
    pub(crate) fn check(&self, node: &str) -> Result<(), String> {
        match self.pops.iter().any(|pop| pop == node) {
            true => Ok(()),
            false => Err(format!("plans.sites must include this PoP's node, {node:?}")),
        }
    }

    pub(crate) fn pops(&self) -> BTreeSet<String> {
        self.pops.iter().cloned().collect()
    }

    pub(super) fn signers(&self) -> Signers {
        Signers { list: self.signers_file.clone(), dir: self.state_dir.clone() }
    }

    pub(super) fn audit_file(&self) -> PathBuf {
        self.state_dir.join("audit.jsonl")
    }

    pub(super) fn state_file(&self) -> PathBuf {
        self.state_dir.join("state.json")
    }
}
