//! The change plan format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

/// The routes that a PoP may announce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(const_into_str, serialize_all = "snake_case")]
pub enum Routes {
    /// The fallback routes and, while the tracker is healthy, the preferred routes.
    #[default]
    Preferred,
    /// At most the fallback routes.
    Depreferenced,
    /// No routes.
    Withdrawn,
}

/// Desired state of one PoP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct PopState {
    pub routes: Routes,
    /// Relative DNS weight, from 0 to 100.
    pub weight: u8,
}

/// A partial update of a [`PopState`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PopChange {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routes: Option<Routes>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u8>,
}

/// A change plan, signed by its approvers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub author: String,
    pub reason: String,
    /// All PoPs of the deployment, including unchanged ones.
    #[serde(rename = "sites")]
    pub pops: BTreeSet<String>,
    pub changes: BTreeMap<String, PopChange>,
    /// Duration of cluster-wide emergency mode in seconds, at most a day; 0 for none.
    pub emergency: u32,
    /// Requires only one approval, but PoP changes revert after 15 minutes.
    pub break_glass: bool,
    /// Digest of the latest plan that required approvals, as of drafting.
    pub after: String,
    /// Random value that prevents replay.
    pub nonce: String,
    /// Creation time, in Unix milliseconds.
    pub created: u64,
    /// Deadline for publication, in Unix milliseconds.
    pub expires: u64,
}

impl Default for PopState {
    fn default() -> Self {
        Self { routes: Routes::Preferred, weight: 100 }
    }
}

impl PopState {
    pub fn changed(self, change: &PopChange) -> Self {
        Self { routes: change.routes.unwrap_or(self.routes), weight: change.weight.unwrap_or(self.weight) }
    }
}

impl fmt::Display for PopState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, weight {}", self.routes.into_str(), self.weight)
    }
}

impl fmt::Display for PopChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let routes = self.routes.map(|routes| routes.into_str().to_owned());
        let parts: Vec<_> = routes.into_iter().chain(self.weight.map(|weight| format!("weight {weight}"))).collect();
        f.write_str(&parts.join(", "))
    }
}

impl Plan {
    /// Returns the canonical form that approvers sign: one line of JSON.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("all map keys are strings") + "\n"
    }

    /// Describes the changes, for example "eu-1: depreferenced, weight 0; us-1: preferred".
    pub fn summary(&self) -> String {
        let pops = self.changes.iter().map(|(pop, change)| format!("{pop}: {change}"));
        let emergency = (self.emergency > 0).then(|| format!("emergency mode for {} s", self.emergency));
        pops.chain(emergency).collect::<Vec<_>>().join("; ")
    }
}
