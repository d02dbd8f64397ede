//! Advice and its text format.

use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct Advice {
    /// What the advice is about, such as `clock`.
    pub check: &'static str,
    pub problem: String,
    pub effect: String,
    /// The suggested fix, in words.
    pub action: String,
    /// A shell command that applies the fix when run as root.
    pub command: Option<String>,
}

impl Advice {
    pub(crate) fn fixed_by(&mut self, command: String) {
        self.command = Some(command);
    }
}

/// A check that could not run, in whole or in part.
#[derive(Debug, Serialize)]
struct Skipped {
    check: &'static str,
    reason: &'static str,
}

/// The result of inspecting a host.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub(crate) advice: Vec<Advice>,
    skipped: Vec<Skipped>,
}

impl Report {
    pub(crate) fn advise(&mut self, check: &'static str, problem: String, effect: &str, action: String) -> &mut Advice {
        self.advice.push_mut(Advice { check, problem, effect: effect.to_owned(), action, command: None })
    }

    pub(crate) fn skip(&mut self, check: &'static str, reason: &'static str) {
        self.skipped.push(Skipped { check, reason });
    }

    /// Returns the advice and the skipped checks, each part followed by a blank line.
    pub fn text(&self) -> String {
        let mut out = String::new();
        for Advice { check, problem, effect, action, command } in &self.advice {
            out += &format!("advice: {check}: {problem}.\n  effect: {effect}\n  action: {action}\n");
            if let Some(command) = command {
                out += &format!("  $ {command}\n");
            }
            out += "\n";
        }
        for Skipped { check, reason } in &self.skipped {
            out += &format!("not checked: {check}: {reason}.\n\n");
        }
        out
    }
}
