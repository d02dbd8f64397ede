//! A node in the list of all nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::summary::{NodeSummary, millis};
use crate::ops::ask::{Answered, NoReport};
use crate::partition::MemberState;

/// A node, and what it reports about itself.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct NodeRow {
    pub id: String,
    pub region: String,
    /// As seen by the node that asked.
    pub state: MemberState,
    pub answer: Answer,
    /// How long its answer took; null for the node that asked, and for those that did not answer.
    pub took_millis: Option<f64>,
    pub report: Option<NodeSummary>,
}

/// Whether a node reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Reported,
    /// Both are edge nodes, which have no links to each other.
    NotLinked,
    /// There is no connection to it, or it did not answer within 250 ms.
    NotAnswering,
    /// It answered, but has no report: it runs an older version, or is starting.
    NoReport,
}

impl From<Answered<NodeSummary>> for NodeRow {
    fn from(asked: Answered<NodeSummary>) -> Self {
        let Answered { member, report } = asked;
        let (answer, took, report) = match report {
            Ok((report, took)) => (Answer::Reported, Some(millis(took)), Some(report)),
            Err(NoReport::NotLinked) => (Answer::NotLinked, None, None),
            Err(NoReport::Silent) => (Answer::NotAnswering, None, None),
            Err(NoReport::Refused) => (Answer::NoReport, None, None),
        };
        Self { id: member.id, region: member.region, state: member.state, answer, took_millis: took, report }
    }
}
