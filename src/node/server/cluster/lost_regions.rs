//! Starts emergency mode when a region loses all its holders, because the other regions then absorb its clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_api::MAX_AUTHOR;
use tidings_cluster::{Member, Members, NodeId, Region};
use tidings_config::Emergency;
use tidings_tracker::metadata::Audit;
use tidings_tracker::outcomes::Outcomes;
use tidings_tracker::partition::SharedStatus;
use tidings_tracker::tables::EmergencyTable;
use tidings_tracker::workers::run_blocking;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between checks means that this node was paused and its view of the members is stale.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(5);
const EMERGENCY_DURATION: Duration = Duration::from_secs(15 * 60);
/// Emergency mode is extended once less than this remains.
const RENEWAL_MARGIN: Duration = Duration::from_secs(5 * 60);
/// Extra delay per node ranked before this one. One node is enough, but the first may have started after the loss and
/// be unaware of the region.
const STAGGER: Duration = Duration::from_secs(10);

/// Keeps emergency mode active while any region has been lost for `region_loss_delay` and this node is busy.
///
/// Only members with a verified identity count, because anyone with the gossip key can invent nodes. A member is alive
/// if either its link or its gossip works.
pub(super) async fn watch(
    status: Arc<SharedStatus>,
    me: NodeId,
    settings: Emergency,
    emergency: EmergencyTable,
    outcomes: Arc<Outcomes>,
) {
    let clock = outcomes.clock();
    let delay = settings.region_loss_delay;
    let mut regions = LostRegions::default();
    let mut last_check = clock.uptime();
    let mut last_served = outcomes.served_announces();
    loop {
        sleep(clock.until_tick(CHECK_INTERVAL)).await;
        let members = status.proven.load_full();
        let now = clock.uptime();
        let elapsed = now.saturating_sub(std::mem::replace(&mut last_check, now));
        let served = outcomes.served_announces();
        let announces = served.saturating_sub(std::mem::replace(&mut last_served, served));
        let is_busy = announces as f64 >= f64::from(settings.region_loss_min_rate) * elapsed.as_secs_f64();
        if elapsed > PAUSE_THRESHOLD {
            regions.record_pause(now);
        }
        regions.update(&members, &me, now);
        let current = emergency.status();
        regions.acknowledge(current.stopped_ago.and_then(|ago| now.checked_sub(ago)));
        let Some(stagger) = rank(&members, &me).map(|rank| STAGGER * rank as u32) else { continue };
        let overdue = regions.last_overdue(now, delay + stagger);
        let Some(region) = overdue.filter(|_| is_busy && current.remaining + stagger < RENEWAL_MARGIN) else {
            continue;
        };
        let author = me.as_str().chars().take(MAX_AUTHOR).collect();
        let audit = Audit { author, reason: format!("region {region} has no node that holds partitions") };
        let emergency = emergency.clone();
        if let Err(error) = run_blocking(move || emergency.set(EMERGENCY_DURATION, audit)).await {
            tracing::error!(event = "emergency_failed", worker = "lost-regions", %error, "cannot start emergency mode");
        }
    }
}

/// This node's view of the lost regions.
#[derive(Default)]
struct LostRegions {
    lost: BTreeMap<Region, RegionLoss>,
    /// Number of holders in this region. While no other region is reachable, members dropped by gossip still count.
    size: usize,
    /// Uptime at which this node was last isolated or paused.
    isolated_at: Duration,
}

struct RegionLoss {
    /// Uptime at which the loss was detected.
    since: Duration,
    /// The delay has elapsed while this node was connected, so later isolation does not undo the loss.
    confirmed: bool,
    /// An operator has stopped emergency mode since the loss. This holds until the region is lost again.
    acknowledged: bool,
}

impl LostRegions {
    /// Discards confirmations, because regions may have recovered while this node was paused.
    fn record_pause(&mut self, now: Duration) {
        self.isolated_at = now;
        for lost in self.lost.values_mut() {
            lost.confirmed = false;
        }
    }

    fn update(&mut self, members: &Members, me: &NodeId, now: Duration) {
        if self.is_isolated(members, me) {
            self.isolated_at = now;
        }
        let lost = lost(members);
        // Gossip eventually drops dead nodes, but that does not bring their region back.
        let is_forgotten = |region: &Region| holders(members).all(|member| member.region != *region);
        self.lost.retain(|region, _| lost.contains(region) || is_forgotten(region));
        let new = || RegionLoss { since: now, confirmed: false, acknowledged: false };
        for region in lost {
            self.lost.entry(region).or_insert_with(new);
        }
    }

    /// Whether this node reaches neither another region nor a majority of its own, so that the fault is probably local.
    /// If a whole region is isolated, both sides start emergency mode.
    fn is_isolated(&mut self, members: &Members, me: &NodeId) -> bool {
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

    fn acknowledge(&mut self, stopped_at: Option<Duration>) {
        for lost in self.lost.values_mut() {
            lost.acknowledged |= stopped_at.is_some_and(|stopped_at| stopped_at >= lost.since);
        }
    }

    /// Returns the most recently lost region that has been down for `after` while this node was connected, and that no
    /// operator has acknowledged.
    fn last_overdue(&mut self, now: Duration, after: Duration) -> Option<&Region> {
        let isolated_at = self.isolated_at;
        for lost in self.lost.values_mut() {
            lost.confirmed |= now.saturating_sub(lost.since.max(isolated_at)) >= after;
        }
        let overdue = self.lost.iter().filter(|(_, lost)| lost.confirmed && !lost.acknowledged);
        overdue.max_by_key(|(_, lost)| lost.since).map(|(region, _)| region)
    }
}

/// Returns the regions whose holders are all down, unless they were all stopped deliberately.
fn lost(members: &Members) -> BTreeSet<Region> {
    let is_lost =
        |region: &Region| holders(members).filter(|member| member.region == *region).all(|member| !member.alive);
    let failed = holders(members).filter(|member| !member.alive && !member.has_stopped());
    failed.map(|member| member.region.clone()).filter(is_lost).collect()
}

fn holders(members: &Members) -> impl Iterator<Item = &Member> {
    members.0.iter().filter(|member| member.weight > 0)
}

/// Position of this node among the live holders. `None` on a gateway node, since gateways do not see each other.
fn rank(members: &Members, me: &NodeId) -> Option<usize> {
    holders(members).filter(|member| member.alive).position(|member| member.id == *me)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &str, alive: bool, leaving: bool, weight: u16) -> Member {
        Member { alive, leaving, weight, ..Member::example(id) }
    }

    #[test]
    fn region_without_live_holders_is_lost() {
        let members = |members: Vec<Member>| Members(members);
        let lost = |all: Vec<Member>| lost(&members(all)).iter().map(Region::to_string).collect::<Vec<_>>();
        let us = || member("us-1", true, false, 1);
        assert_eq!(lost(vec![member("eu-1", false, false, 1), us()]), ["eu"]);
        // A surviving holder or a deliberate shutdown is no loss. A surviving gateway node does not count.
        assert!(lost(vec![member("eu-1", false, false, 1), member("eu-2", true, false, 1), us()]).is_empty());
        assert_eq!(lost(vec![member("eu-1", false, false, 1), member("eu-2", true, false, 0), us()]), ["eu"]);
        assert!(lost(vec![member("eu-1", false, true, 1), us()]).is_empty());
    }

    #[test]
    fn ranks_only_live_holders() {
        let ids = [("ap-1", true, 0), ("eu-1", false, 1), ("eu-2", true, 1), ("us-1", true, 1)];
        let members = Members(ids.map(|(id, alive, weight)| member(id, alive, false, weight)).into());
        assert_eq!(ids.map(|(id, ..)| rank(&members, &id.into())), [None, None, Some(0), Some(1)]);
    }

    const fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    #[test]
    fn manual_stop_covers_only_earlier_losses() {
        let members = |us: bool| {
            Members(vec![member("ap-1", false, false, 1), member("eu-1", true, false, 1), member("us-1", us, false, 1)])
        };
        let mut regions = LostRegions::default();
        let ap = "ap".into();
        let us = "us".into();
        let after = at(120);
        regions.update(&members(true), &"eu-1".into(), at(10));
        regions.acknowledge(Some(at(9)));
        assert_eq!(regions.last_overdue(at(129), after), None);
        assert_eq!(regions.last_overdue(at(130), after), Some(&ap));
        regions.acknowledge(Some(at(180)));
        regions.update(&members(false), &"eu-1".into(), at(300));
        assert_eq!(regions.last_overdue(at(419), after), None);
        assert_eq!(regions.last_overdue(at(420), after), Some(&us));
        // Emergency mode for the second region does not clear the acknowledgement of the first.
        regions.acknowledge(None);
        regions.update(&members(true), &"eu-1".into(), at(500));
        assert_eq!(regions.last_overdue(at(9999), after), None);
    }

    #[test]
    fn loss_outlives_gossip_state() {
        let with = |ap: Option<Member>| Members(ap.into_iter().chain([member("eu-1", true, false, 1)]).collect());
        let ap = "ap".into();
        let me = "eu-1".into();
        let after = at(1800);
        for (alive, leaving) in [(true, false), (false, true)] {
            let mut regions = LostRegions::default();
            regions.update(&with(Some(member("ap-1", false, false, 1))), &me, at(0));
            regions.update(&with(None), &me, at(900));
            assert_eq!(regions.last_overdue(at(1799), after), None);
            assert_eq!(regions.last_overdue(at(1800), after), Some(&ap));
            // The region recovers, or leaves deliberately.
            regions.update(&with(Some(member("ap-1", alive, leaving, 1))), &me, at(1801));
            assert_eq!(regions.last_overdue(at(9999), after), None);
        }
    }

    #[test]
    fn isolated_node_reports_no_loss() {
        let all = ["ap-1", "eu-1", "eu-2", "us-1"];
        let with = |alive: &[&str]| Members(all.map(|id| member(id, alive.contains(&id), false, 1)).into());
        let mut regions = LostRegions::default();
        let mut is_lost = |members: Members, second| {
            regions.update(&members, &"eu-1".into(), at(second));
            regions.last_overdue(at(second), at(120)).is_some()
        };
        assert!(!is_lost(with(&all), 0));
        assert!(!is_lost(with(&["eu-1"]), 10) && !is_lost(with(&["eu-1"]), 800));
        // Gossip has dropped the other members.
        assert!(!is_lost(Members(vec![member("eu-1", true, false, 1)]), 1000));
        // Reconnected. Members that are not reachable yet may still be alive.
        assert!(!is_lost(with(&["eu-1", "eu-2"]), 1001) && !is_lost(with(&["eu-1", "eu-2"]), 1119));
        assert!(is_lost(with(&["eu-1", "eu-2"]), 1120), "its region is complete");
        assert!(is_lost(with(&["eu-1", "ap-1"]), 1130), "another region is there");
        assert!(is_lost(with(&["eu-1"]), 1131), "the only region that is left restarts its nodes");
        regions.record_pause(at(2000));
        assert_eq!(regions.last_overdue(at(2119), at(120)), None, "what was lost before a pause may be back");
        assert!(regions.last_overdue(at(2120), at(120)).is_some());
    }
}
