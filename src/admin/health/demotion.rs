//! The rule that makes a starved node give up its clients.

use std::sync::atomic::Ordering::Relaxed;

use tidings_api::{MemberState, MemberStatus};

use super::kind::{Kind, Raised};
use crate::context::{ClusterView, Context};

pub(super) fn check(context: &Context, view: &ClusterView, raised: &mut Raised<'_>) {
    let Some(routes) = context.router.routes().filter(|_| view.status.is_demoted.load(Relaxed)) else { return };
    let table = &routes.table;
    let me = raised.me;
    let status = view.status.now.load();
    let is_gateway = |id: &str| table.index_of(&id.into()).is_some_and(|node| table.node(node).is_gateway);
    // A node that should hold partitions, and has none, is still loading.
    let can_serve = |member: &MemberStatus| member.held > 0 || is_gateway(&member.id) && is_gateway(me);
    let is_starved = |member: &MemberStatus| view.clocks.is_starved(&member.id.as_str().into(), context.clock.uptime());
    let mut neighbours = status.members.iter().filter(|it| it.region == context.settings.node.region && it.id != me);
    if neighbours.any(|it| it.state == MemberState::Up && can_serve(it) && !is_starved(it)) {
        let cause = format!("{me} has been starved of CPU, and is not ready, so that its clients go to other nodes");
        raised.own(Kind::Demoted, cause).unready = true;
    }
}
