//! What a host knows about the plays, and keeps for when it cannot ask a node.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::audit::Audit;
use super::judge::{Judged, Outcome, Submission, judge};
use super::settings::PlaySettings;
use super::signature::SignatureError;
use super::state::{PlannedEmergency, State};
use tidings_common::files;

/// How long after its publication a site may begin emergency mode, in milliseconds. People may have ended it since, while the
/// site was away.
const BEGIN_WITHIN: u64 = 120_000;

/// The state that resulted from the plays when a node was last asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Known {
    pub state: State,
    /// The digest of the last line of the audit log.
    pub audit: String,
    /// The end of the emergency mode that was last begun, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub begun: u64,
}

/// Judges the plays of a host.
#[derive(Debug)]
pub struct Host {
    settings: PlaySettings,
    audit: Audit,
    known: Known,
}

/// Why plays cannot be judged now.
#[derive(Debug, thiserror::Error)]
pub enum JudgeError {
    #[error("approvals cannot be checked: {0}")]
    Signature(#[from] SignatureError),
    #[error("cannot write to plays.dir: {0}")]
    File(#[from] io::Error),
    #[error(
        "the node does not know all plays that this site does; it gets them from other nodes, or from its node.data_dir"
    )]
    Incomplete,
}

impl Known {
    /// # Errors
    /// When the file is there and cannot be read.
    pub fn read(path: &Path) -> io::Result<Self> {
        match fs::read(path) {
            Ok(text) => Ok(serde_json::from_slice(&text)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }
}

impl Host {
    /// # Errors
    /// When its files cannot be used.
    pub fn open(settings: &PlaySettings) -> io::Result<Self> {
        files::make_dir(&settings.dir)?;
        let known = Known::read(&settings.state())?;
        Ok(Self { settings: settings.clone(), audit: Audit::open(&settings.audit())?, known })
    }

    /// What was last known, at this time in milliseconds since the Unix epoch.
    pub fn state(&self, now: u64) -> State {
        let mut state = self.known.state.clone();
        state.advance(now);
        state
    }

    /// The emergency mode that this site still has to begin, at this time in milliseconds since the Unix epoch.
    pub fn emergency(&self, now: u64) -> Option<PlannedEmergency> {
        let is_due = |emergency: &&PlannedEmergency| {
            now < emergency.until.min(emergency.published.saturating_add(BEGIN_WITHIN))
                && emergency.until != self.known.begun
        };
        self.known.state.emergency().filter(is_due).cloned()
    }

    /// Records that this emergency mode has begun.
    ///
    /// # Errors
    /// Those of the system calls.
    pub fn begun(&mut self, emergency: &PlannedEmergency) -> io::Result<()> {
        self.keep(Known { begun: emergency.until, ..self.known.clone() })
    }

    fn keep(&mut self, known: Known) -> io::Result<()> {
        if known != self.known {
            files::replace(&self.settings.state(), &serde_json::to_vec(&known)?)?;
            self.known = known;
        }
        Ok(())
    }

    /// Works out the current state from all these plays. The judgements are only those with a new outcome. The times
    /// are in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// When the state cannot be worked out or stored. The old one is then kept.
    pub fn judge(&mut self, plays: Vec<(u64, String)>, now: u64) -> Result<Judged, JudgeError> {
        // A node that has just started without its data gets them later.
        let texts: HashSet<&String> = plays.iter().map(|(_, text)| text).collect();
        if self.audit.texts().any(|text| !texts.contains(text)) {
            return Err(JudgeError::Incomplete);
        }
        let signers = self.settings.signers();
        let approvals = |text: &str, submission: &Submission, published| match self.audit.approvals(text) {
            Some(known) => Ok(known.clone()),
            None => signers.approvals(submission, published),
        };
        let mut judged = judge(plays, approvals)?;
        judged.state.advance(now);
        for mut judgement in std::mem::take(&mut judged.judgements) {
            judgement.was_executed = self.audit.outcome(&judgement.text) == Some(&Outcome::Executed);
            if self.audit.add(&judgement)? {
                judged.judgements.push(judgement);
            }
        }
        let (audit, begun) = (self.audit.last().to_owned(), self.known.begun);
        self.keep(Known { state: judged.state.clone(), audit, begun })?;
        Ok(judged)
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::Plan;
    use super::*;

    #[test]
    fn a_site_that_comes_back_begins_no_old_emergency_mode() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!("sites = ['eu']\nsigners = ''\ndir = '{}'\ntoken_file = ''", dir.path().display());
        let settings: PlaySettings = toml::from_str(&text).unwrap();
        let now = 1_800_000_000_000;
        let plan = Plan {
            author: "ann".into(),
            reason: "an exercise".into(),
            sites: settings.sites(),
            changes: [].into(),
            emergency: 6 * 3600,
            break_glass: false,
            after: String::new(),
            nonce: "1".into(),
            created: now,
            expires: now + 1,
        };
        let mut state = State::default();
        state.execute(&plan.text(), now, &["ann".to_owned()].into()).unwrap();
        let known = Known { state, ..Known::default() };
        fs::write(settings.state(), serde_json::to_vec(&known).unwrap()).unwrap();

        let mut host = Host::open(&settings).unwrap();
        assert_eq!(host.emergency(now + 3_600_000), None);
        let emergency = host.emergency(now + 1000).unwrap();
        host.begun(&emergency).unwrap();
        assert_eq!(host.emergency(now + 1000), None);
    }
}
