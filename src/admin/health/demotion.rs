//! The rule that makes a starved node give up its clients.

use std::sync::atomic::Ordering::Relaxed;

use tidings_api::{MemberState, MemberStatus};

use super::kind::{Kind, Raised};
use crate::context::{ClusterView, Context};

pub(super) fn check(context: &Context, view: &ClusterView, raised: &mut Raised<'_>) {
    let me = raised.me;
    if is_demoted(context, view, me, &context.settings.node.region) {
        let cause = format!("{me} has been starved of CPU, and is not ready, so that its clients go to other nodes");
        raised.own(Kind::Demoted, cause).unready = true;
    }
}

/// Whether the node `id` is starved of CPU, while another node of its `region` can take its clients.
pub(crate) fn is_demoted(context: &Context, view: &ClusterView, id: &str, region: &str) -> bool {
    let is_starved = |id: &str| {
        if id == context.settings.node.id {
            view.status.is_demoted.load(Relaxed)
        } else {
            view.clocks.is_starved(&id.into(), context.clock.uptime())
        }
    };
    let Some(routes) = context.router.routes().filter(|_| is_starved(id)) else { return false };
    let table = &routes.table;
    let status = view.status.now.load();
    let is_gateway = |id: &str| table.index_of(&id.into()).is_some_and(|node| table.node(node).is_gateway);
    // A node that should hold partitions, and has none, is still loading.
    let can_serve = |member: &MemberStatus| member.held > 0 || is_gateway(&member.id) && is_gateway(id);
    let mut neighbours = status.members.iter().filter(|it| it.region == region && it.id != id);
    neighbours.any(|it| it.state == MemberState::Up && can_serve(it) && !is_starved(&it.id))
}
