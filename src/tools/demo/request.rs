//! Control socket messages, each encoded as one line of JSON.

use serde::{Deserialize, Serialize};

use super::report::{ActionReport, Status};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Request {
    Kill { node: String },
    Pause { node: String },
    Slow { node: String },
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
pub enum Response {
    Done(ActionReport),
    Status(Status),
    Stopping,
    Rejected(String),
}
