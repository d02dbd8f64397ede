//! Waits for the other members to confirm a change of a list or of the settings.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;
use tidings_api::{ApiClient, ClientError, Copies, CopyState, MemberCopy};
use tidings_tools::failure::Failure;
use tidings_tools::output::tell;
use tokio::time::{Instant, sleep};

use crate::admin::AdminArgs;

const INTERVAL: Duration = Duration::from_millis(50);
/// Time for which a member that is up may make no progress.
const PATIENCE: Duration = Duration::from_secs(5);
/// A transfer that still makes progress after this long goes on without the command.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Returns the members that have confirmed the API's `resource`. It mentions those that lack the change for a good reason,
/// and fails if any other does.
pub(crate) fn confirm(node: &AdminArgs, resource: &str) -> Result<Vec<String>, Failure> {
    let copies = node.call(async |client| wait(client, &format!("/api/v1/{resource}/copies")).await);
    let copies =
        copies.map_err(|error| Failure::Unfinished(anyhow!("the change is stored, but not confirmed: {error}")))?;
    let mut confirmed = Vec::new();
    let mut behind = Vec::new();
    for MemberCopy { node, state } in copies {
        match state {
            CopyState::Confirmed => confirmed.push(node),
            CopyState::Copying => tell(format!("note: {node} is still copying the change")),
            CopyState::Down => tell(format!("note: {node} is down, and gets the change when it returns")),
            CopyState::Behind => behind.push(node),
        }
    }
    if behind.is_empty() {
        return Ok(confirmed);
    }
    Err(Failure::Unfinished(anyhow!(
        "the change is stored, but not yet in force on {}; `tidings status` shows what keeps it from arriving",
        behind.join(" and ")
    )))
}

/// Returns the copies once none is worth waiting for.
async fn wait(client: &ApiClient, path: &str) -> Result<Vec<MemberCopy>, ClientError> {
    let start = Instant::now();
    let mut copying_at = BTreeMap::new();
    loop {
        let copies = client.get::<Copies>(path).await?.copies;
        for copy in copies.iter().filter(|copy| copy.state == CopyState::Copying) {
            copying_at.insert(copy.node.clone(), Instant::now());
        }
        let is_awaited = |copy: &MemberCopy| {
            let is_settled = matches!(copy.state, CopyState::Confirmed | CopyState::Down);
            !is_settled && copying_at.get(&copy.node).unwrap_or(&start).elapsed() < PATIENCE
        };
        if !copies.iter().any(is_awaited) || start.elapsed() >= MAX_WAIT {
            return Ok(copies);
        }
        sleep(INTERVAL).await;
    }
}
