//! Rules that decide whether this node is enough of a cluster member to serve clients.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_api::MemberState;
use tidings_cluster::{Conflict, NodeId};
use tidings_common::clock::Uptime;
use tidings_tracker::router::Route;

use super::kind::{Kind, RECONNECT_GRACE, RESTART_GRACE, Raised};
use crate::context::{ClusterView, Context};

/// Time without a working link after which this node counts as isolated.
pub const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn check(context: &Context, view: &ClusterView, raised: &mut Raised<'_>) {
    let me = raised.me;
    if let Some(conflict) = view.conflict.borrow().as_ref() {
        let subject = match conflict {
            Conflict::Disagreement(disagreement) if !disagreement.outvoted => disagreement.node.as_str(),
            _ => me,
        };
        raised.about(Kind::Conflict, subject, format!("{me} reports: {conflict}")).unready = conflict.is_outvoted();
    }
    if view.is_revoked.load(Relaxed) {
        let cause = format!("the certificate of {me} is revoked, so it is no longer in the cluster: stop it");
        raised.own(Kind::Revoked, cause).unready = true;
    }
    let Some(routes) = context.router.routes() else { return };
    let table = &routes.table;
    let alive = table.indexes().filter(|node| table.node(*node).alive);
    let mut others = alive.filter_map(|node| routes.remote(node)).peekable();
    let connected = others.peek().is_none() || others.any(|remote| remote.link.is_routable());
    if context.health.contact.lock().is_isolated(connected || serves_all_others(view), context.clock.uptime()) {
        let cause = format!(
            "gossip works, but no other node responds to RPCs from {me}: check cluster.rpc_listen, the network between \
             the nodes, and whether this node's certificate is revoked"
        );
        raised.transient(Kind::Isolated, me, cause, RECONNECT_GRACE).unready = true;
    }
    let connectivity = view.connectivity.load();
    if connectivity.awaits_first_link {
        let cause = format!("{me} has started, and waits for another node to connect to it");
        raised.transient(Kind::Loading, me, cause, RESTART_GRACE).unready = true;
    } else if let Some(reason) = &connectivity.unreachable {
        raised.transient(Kind::NetworkFault, me, format!("{me} reports: {reason}"), RECONNECT_GRACE).unready = true;
    }
    let has_holder = |partition| !matches!(routes.next(partition, &[]), Route::NoHolder);
    if view.status.has_loaded.load(Relaxed) && !table.partitions().iter().any(has_holder) {
        let cause = format!("{me} holds no partitions and cannot reach a holder");
        raised.transient(Kind::Loading, me, cause, RECONNECT_GRACE).unready = true;
    }
}

/// Whether all unreachable nodes hold nothing and forward their requests here, so that this node misses nothing.
fn serves_all_others(view: &ClusterView) -> bool {
    let status = view.status.now.load();
    let inbound = view.links.inbound_nodes();
    let mut others = status.members.iter().filter(|member| member.state == MemberState::Unreachable).peekable();
    others.peek().is_some() && others.all(|it| it.held == 0 && inbound.contains(&NodeId::from(it.id.as_str())))
}

/// Link connectivity to the nodes that gossip reports alive, as observed by past checks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Contact {
    /// No link has worked since startup, so this node may be missing data.
    #[default]
    Never,
    /// A link works, or there is no other live node.
    Now,
    /// No link has worked since the check at this uptime.
    LostAt(Uptime),
}

impl Contact {
    /// Records the result of a check, and returns whether this node is isolated.
    fn is_isolated(&mut self, connected: bool, now: Uptime) -> bool {
        *self = match *self {
            _ if connected => Self::Now,
            Self::Now => Self::LostAt(now),
            before => before,
        };
        match *self {
            Self::Never => true,
            Self::Now => false,
            Self::LostAt(then) => now.duration_since(then) > ISOLATION_TIMEOUT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolation_waits_for_failure_detection() {
        let mut contact = Contact::default();
        let mut is_isolated = |second, connected| contact.is_isolated(connected, Uptime::from_secs(second));
        assert!(is_isolated(1, false) && is_isolated(30, false), "it has never reached another node");
        assert!(!is_isolated(31, true));
        // The timeout starts at the first failed check, not at the last successful one.
        assert!(!is_isolated(100, false) && !is_isolated(110, false));
        assert!(is_isolated(111, false));
        assert!(!is_isolated(112, true) && !is_isolated(113, false), "the timeout restarts");
    }
}
