//! Requests to a demo and its answers, as they go through its socket: one line of JSON each.

use serde::{Deserialize, Serialize};

use super::outcome::{Outcome, Status};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub(super) enum Request {
    Kill { node: String },
    Pause { node: String },
    Resume { node: String },
    Restart { node: String },
    Cut { region: String },
    Heal,
    Join { region: String },
    Status,
    Quit,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Answer {
    Done(Outcome),
    Status(Status),
    /// The demo ends.
    Bye,
    /// It cannot be done, and why.
    Refused(String),
}
