//! Keeps the roster current: a node adds itself, and is struck off once it has left.

use std::sync::Arc;
use std::time::Duration;

use tidings_api::{MemberState, MemberStatus};
use tidings_tracker::partition::SharedStatus;
use tidings_tracker::tables::roster::{Expectation, Roster};
use tidings_tracker::workers::run_blocking;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Gateway nodes stay off the roster, because they hold no data and do not see each other.
pub(super) async fn maintain(status: Arc<SharedStatus>, me: String, is_gateway: bool, roster: Roster) {
    loop {
        let change = next_change(&status.now.load().members, &me, &roster.list()).filter(|_| !is_gateway);
        if let Some((node, expectation)) = change {
            let roster = roster.clone();
            if let Err(error) = run_blocking(move || roster.set(node, expectation)).await {
                // A failing disk is a health condition of its own.
                tracing::debug!(worker = "roster", %error, "cannot update the roster");
                sleep(RETRY_DELAY).await;
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns a row that this node should write or, with `None`, delete.
///
/// A deletion may race with the node's return, which then adds its row again.
fn next_change(
    members: &[MemberStatus],
    me: &str,
    rows: &[(String, Expectation)],
) -> Option<(String, Option<Expectation>)> {
    let row = |node: &str| rows.iter().find(|(id, _)| id == node).map(|(_, expectation)| expectation);
    let own = members.iter().find(|member| member.id == me && member.state == MemberState::Up)?;
    let running = Expectation::Running { region: own.region.clone(), address: own.address.clone() };
    if row(me) != Some(&running) {
        return Some((me.to_owned(), Some(running)));
    }
    // One writer is enough.
    let writers = members.iter().filter(|member| member.state == MemberState::Up && row(&member.id).is_some());
    if writers.map(|member| member.id.as_str()).min() != Some(me) {
        return None;
    }
    let is_expected = |member: &MemberStatus| matches!(row(&member.id), Some(Expectation::Running { .. }));
    let left = members.iter().find(|member| member.state == MemberState::Left && is_expected(member))?;
    Some((left.id.clone(), None))
}
