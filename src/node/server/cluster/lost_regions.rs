//! Begins emergency mode when a region has lost all nodes that hold partitions: the others have its clients to serve as well.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::access::shared::{ChangeId, ChangeLog, ChangeRequest, Entries, ListAction, ListName};
use crate::partition::SharedStatus;
use tidings_cluster::{Member, Members, NodeId, Region};
use tidings_common::clock::{Clock, Now};

/// How often to look.
const EVERY: Duration = Duration::from_secs(1);
/// A longer time between two looks was a pause of this node. What it knows of the others is then as old.
const PAUSED: Duration = Duration::from_secs(5);
/// How long emergency mode then lasts, and how much of it is left when it is prolonged, in milliseconds.
const LASTS: u64 = 15 * 60_000;
const PROLONGED: u64 = 5 * 60_000;
/// How long each node leaves it to those before it, in milliseconds. One suffices, but it may have started after the region was
/// lost, and not know it.
const TURN: u64 = 10_000;

/// The worker `lost-regions`, until the node stops. `after` is how long a region has to be lost. What counts is which nodes have
/// proven their identity, and whether their links or their gossip arrive: anyone with the gossip key can invent nodes.
pub(super) async fn watch(
    status: Weak<SharedStatus>,
    me: NodeId,
    after: Duration,
    log: Arc<ChangeLog>,
    clock: Arc<dyn Clock>,
) {
    let mut regions = LostRegions::default();
    let mut looked = clock.uptime();
    loop {
        sleep(EVERY).await;
        let Some(members) = status.upgrade().map(|status| status.proven.load_full()) else { return };
        let now = clock.now();
        if now.uptime.saturating_sub(std::mem::replace(&mut looked, now.uptime)) > PAUSED {
            regions.doubt(now.uptime);
        }
        regions.update(&members, &me, now.uptime);
        if regions.lost.is_empty() {
            continue;
        }
        let lists = log.clone();
        let Ok((left, ended)) = spawn_blocking(move || state(&lists, now)).await else { continue };
        regions.settle(ended);
        let Some(wait) = place(&members, &me).map(|place| place as u64 * TURN) else { continue };
        let overdue = regions.last_overdue(now.uptime, after + Duration::from_millis(wait));
        let Some(region) = overdue.filter(|_| left + wait < PROLONGED) else { continue };
        let request = ChangeRequest {
            list: ListName::Emergency,
            action: ListAction::Replace,
            entries: Entries::Times(vec![now.wall_millis + LASTS]),
            author: me.to_string().chars().take(64).collect(),
            reason: format!("region {region} has no node that holds partitions"),
        };
        let log = log.clone();
        let begun = spawn_blocking(move || log.change(request, rand::random(), false).map(|_| ()));
        if let Ok(Err(error)) = begun.await {
            tracing::error!(
                event = "emergency_failed",
                worker = "lost-regions",
                "emergency mode does not begin: {error}"
            );
        }
    }
}

/// How long emergency mode still lasts, in milliseconds, and the uptime at which people have ended it, if they did so last.
fn state(log: &ChangeLog, now: Now) -> (u64, Option<Duration>) {
    let left = log.lists().emergency().unwrap_or_default().saturating_sub(now.wall_millis);
    let last = log.history(ListName::Emergency, 1).pop().filter(|(_, change)| change.entries == 0);
    let ago = |id: ChangeId| Duration::from_millis(now.wall_millis.saturating_sub(id.millis()));
    (left, last.and_then(|(id, _)| now.uptime.checked_sub(ago(id))))
}

/// The lost regions, as far as this node can tell.
#[derive(Default)]
struct LostRegions {
    lost: BTreeMap<Region, Lost>,
    /// How many nodes with partitions this region has. While no other region is reached, those that gossip forgets still count.
    size: usize,
    /// The uptime at which this node was last cut off, or paused.
    cut_off: Duration,
}

struct Lost {
    /// The uptime at which it was lost.
    since: Duration,
    /// It was lost for long enough while this node was not cut off, so it is lost even if that changes.
    certain: bool,
    /// People have ended emergency mode since then, and have the last word until the region is lost again.
    settled: bool,
}

impl LostRegions {
    /// This node was paused: regions that were lost before may be back.
    fn doubt(&mut self, now: Duration) {
        self.cut_off = now;
        self.lost.values_mut().for_each(|lost| lost.certain = false);
    }

    fn update(&mut self, members: &Members, me: &NodeId, now: Duration) {
        if self.is_cut_off(members, me) {
            self.cut_off = now;
        }
        let lost = lost(members);
        // Gossip forgets dead nodes after a while, but that does not bring their region back.
        let is_forgotten = |region: &Region| holders(members).all(|member| member.region != *region);
        self.lost.retain(|region, _| lost.contains(region) || is_forgotten(region));
        let new = || Lost { since: now, certain: false, settled: false };
        lost.into_iter().for_each(|region| _ = self.lost.entry(region).or_insert_with(new));
    }

    /// Whether this node reaches neither another region nor most of its own. Then it is probably the one that is lost. If a whole
    /// region is cut off, emergency mode begins on both sides: each is lost for the other.
    fn is_cut_off(&mut self, members: &Members, me: &NodeId) -> bool {
        let Some(me) = members.get(me) else { return true };
        let (here, elsewhere): (Vec<_>, Vec<_>) = holders(members).partition(|member| member.region == me.region);
        let size = here.iter().filter(|member| member.alive || !member.leaving).count();
        if elsewhere.iter().any(|member| member.alive) {
            self.size = size;
            return false;
        }
        self.size = self.size.max(size);
        here.iter().filter(|member| member.alive).count() * 2 <= self.size
    }

    fn settle(&mut self, ended: Option<Duration>) {
        self.lost.values_mut().for_each(|lost| lost.settled |= ended.is_some_and(|ended| ended >= lost.since));
    }

    /// Of the regions that have been lost for at least `after`, and once as long since this node was cut off, one for which
    /// emergency mode should last.
    fn last_overdue(&mut self, now: Duration, after: Duration) -> Option<&Region> {
        let cut_off = self.cut_off;
        for lost in self.lost.values_mut() {
            lost.certain |= now.saturating_sub(lost.since.max(cut_off)) >= after;
        }
        let overdue = self.lost.iter().filter(|(_, lost)| lost.certain && !lost.settled);
        overdue.max_by_key(|(_, lost)| lost.since).map(|(region, _)| region)
    }
}

/// The regions whose nodes with partitions have all died, unless operators have taken them down.
fn lost(members: &Members) -> BTreeSet<Region> {
    let is_lost =
        |region: &Region| holders(members).filter(|member| member.region == *region).all(|member| !member.alive);
    let dead = holders(members).filter(|member| !member.alive && !member.leaving).map(|member| member.region.clone());
    dead.filter(is_lost).collect()
}

fn holders(members: &Members) -> impl Iterator<Item = &Member> {
    members.0.iter().filter(|member| member.weight > 0)
}

/// How many live nodes come before this one. Edge nodes have no place, as they do not know of each other.
fn place(members: &Members, me: &NodeId) -> Option<usize> {
    holders(members).filter(|member| member.alive).position(|member| member.id == *me)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str, alive: bool, leaving: bool, weight: u16) -> Member {
        Member { alive, leaving, weight, ..Member::example(id) }
    }

    #[test]
    fn a_region_is_lost_when_all_its_holders_died() {
        let members = |members: Vec<Member>| Members(members);
        let lost = |all: Vec<Member>| lost(&members(all)).iter().map(Region::to_string).collect::<Vec<_>>();
        let us = || member("us-1", true, false, 1);
        assert_eq!(lost(vec![member("eu-1", false, false, 1), us()]), ["eu"]);
        // Not lost: a node with partitions is left (an edge node does not count), or operators have taken the region down.
        assert!(lost(vec![member("eu-1", false, false, 1), member("eu-2", true, false, 1), us()]).is_empty());
        assert_eq!(lost(vec![member("eu-1", false, false, 1), member("eu-2", true, false, 0), us()]), ["eu"]);
        assert!(lost(vec![member("eu-1", false, true, 1), us()]).is_empty());
    }

    #[test]
    fn live_nodes_with_partitions_take_turns() {
        let ids = [("ap-1", true, 0), ("eu-1", false, 1), ("eu-2", true, 1), ("us-1", true, 1)];
        let members = Members(ids.map(|(id, alive, weight)| member(id, alive, false, weight)).into());
        assert_eq!(ids.map(|(id, ..)| place(&members, &id.into())), [None, None, Some(0), Some(1)]);
    }

    const fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    #[test]
    fn emergency_mode_that_was_ended_begins_again_for_the_next_region() {
        let members = |us: bool| {
            Members(vec![member("ap-1", false, false, 1), member("eu-1", true, false, 1), member("us-1", us, false, 1)])
        };
        let (mut regions, ap, us, after) = (LostRegions::default(), "ap".into(), "us".into(), at(120));
        regions.update(&members(true), &"eu-1".into(), at(10));
        regions.settle(Some(at(9)));
        assert_eq!(regions.last_overdue(at(129), after), None);
        assert_eq!(regions.last_overdue(at(130), after), Some(&ap));
        regions.settle(Some(at(180)));
        regions.update(&members(false), &"eu-1".into(), at(300));
        assert_eq!(regions.last_overdue(at(419), after), None);
        assert_eq!(regions.last_overdue(at(420), after), Some(&us));
        // The mode that began for the other region does not bring the first one up again.
        regions.settle(None);
        regions.update(&members(true), &"eu-1".into(), at(500));
        assert_eq!(regions.last_overdue(at(9999), after), None);
    }

    #[test]
    fn a_region_stays_lost_when_gossip_forgets_its_nodes() {
        let with = |ap: Option<Member>| Members(ap.into_iter().chain([member("eu-1", true, false, 1)]).collect());
        let (ap, me, after) = ("ap".into(), "eu-1".into(), at(1800));
        for (alive, leaving) in [(true, false), (false, true)] {
            let mut regions = LostRegions::default();
            regions.update(&with(Some(member("ap-1", false, false, 1))), &me, at(0));
            regions.update(&with(None), &me, at(900));
            assert_eq!(regions.last_overdue(at(1799), after), None);
            assert_eq!(regions.last_overdue(at(1800), after), Some(&ap));
            // It is back, or operators have taken it down.
            regions.update(&with(Some(member("ap-1", alive, leaving, 1))), &me, at(1801));
            assert_eq!(regions.last_overdue(at(9999), after), None);
        }
    }

    #[test]
    fn a_node_that_is_cut_off_itself_finds_no_region_lost() {
        let all = ["ap-1", "eu-1", "eu-2", "us-1"];
        let with = |alive: &[&str]| Members(all.map(|id| member(id, alive.contains(&id), false, 1)).into());
        let mut regions = LostRegions::default();
        let mut is_lost = |members: Members, second| {
            regions.update(&members, &"eu-1".into(), at(second));
            regions.last_overdue(at(second), at(120)).is_some()
        };
        assert!(!is_lost(with(&all), 0));
        assert!(!is_lost(with(&["eu-1"]), 10) && !is_lost(with(&["eu-1"]), 800));
        // Gossip has forgotten the others.
        assert!(!is_lost(Members(vec![member("eu-1", true, false, 1)]), 1000));
        // It is back. Those that it does not reach yet may be alive.
        assert!(!is_lost(with(&["eu-1", "eu-2"]), 1001) && !is_lost(with(&["eu-1", "eu-2"]), 1119));
        assert!(is_lost(with(&["eu-1", "eu-2"]), 1120), "its region is complete");
        assert!(is_lost(with(&["eu-1", "ap-1"]), 1130), "another region is there");
        assert!(is_lost(with(&["eu-1"]), 1131), "the only region that is left restarts its nodes");
        regions.doubt(at(2000));
        assert_eq!(regions.last_overdue(at(2119), at(120)), None, "what was lost before a pause may be back");
        assert!(regions.last_overdue(at(2120), at(120)).is_some());
    }
}
