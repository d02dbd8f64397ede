//! `/api/v1/swarms`: the swarms with the most announces.

use std::collections::HashMap;

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::ToSchema;

use crate::ops::ask::{self, Answered, NoReport};
use crate::ops::context::Context;
use crate::partition::{OwnerIndex, Partitions};
use tidings_cluster::rpc::Topic;
use tidings_protocol::{Counts, Family};
use tidings_swarm::SwarmKey;

/// The most swarms in a report.
const LISTED: usize = 20;

/// The busiest swarms of the cluster.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct SwarmsReport {
    /// The busiest first, at most 20.
    pub swarms: Vec<BusySwarm>,
    /// Nodes whose swarms are missing.
    pub missing: Vec<String>,
}

/// A swarm with many announces.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct BusySwarm {
    /// 40 hexadecimal digits.
    pub info_hash: String,
    /// Over the last five to ten minutes, estimated from a sample.
    pub announces_per_second: f64,
    /// In both families, as counted by the node that knows the most.
    pub seeders: u64,
    pub leechers: u64,
}

/// What a node sends to another.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(in crate::ops) struct OwnSwarms {
    swarms: Vec<BusySwarm>,
}

impl OwnSwarms {
    /// Asks the owners of this node; `None` if one does not answer in time.
    pub(in crate::ops) async fn find(context: &Context) -> Option<Self> {
        let owners = context.router.owners();
        let asked = (0..owners.load().len()).map(|owner| {
            let keys = owners.clone();
            context.router.visit_owner(OwnerIndex(owner), move |partitions, now| {
                let busiest = partitions.busiest.list(now.uptime, LISTED).into_iter();
                busiest
                    .map(|(info_hash, rate)| BusySwarm::new(partitions, &keys.key(info_hash), rate))
                    .collect::<Vec<_>>()
            })
        });
        let swarms = timeout(ask::OWN_DEADLINE, try_join_all(asked)).await.ok()?.ok()?;
        Some(Self { swarms: merged(swarms.into_iter().flatten().collect()) })
    }
}

impl SwarmsReport {
    /// Asks all nodes.
    pub(in crate::ops) async fn gather(context: &Context) -> Self {
        let (own, others) = tokio::join!(OwnSwarms::find(context), ask::others::<OwnSwarms>(context, Topic::Swarms));
        let mut missing: Vec<_> = own.is_none().then(|| context.settings.node.id.clone()).into_iter().collect();
        let mut all = own.unwrap_or_default().swarms;
        for Answered { member, report } in others {
            match report {
                Ok((OwnSwarms { swarms }, _)) => all.extend(swarms),
                // Edge nodes hold no swarms.
                Err(NoReport::NotLinked) => {}
                Err(_) => missing.push(member.id),
            }
        }
        Self { swarms: merged(all), missing }
    }
}

impl BusySwarm {
    fn new(partitions: &Partitions, key: &SwarmKey, announces_per_second: f64) -> Self {
        let counts = [Family::V4, Family::V6].map(|family| partitions.counts(family, key));
        let sum = |count: fn(&Counts) -> u32| counts.iter().map(|counts| u64::from(count(counts))).sum();
        Self {
            info_hash: key.info_hash.to_string(),
            announces_per_second,
            seeders: sum(|counts| counts.seeders),
            leechers: sum(|counts| counts.leechers),
        }
    }
}

/// The busiest of all. Announces add up, as one owner counts each; peers do not, as several nodes know the same ones.
fn merged(swarms: Vec<BusySwarm>) -> Vec<BusySwarm> {
    let mut by_hash: HashMap<String, BusySwarm> = HashMap::new();
    for swarm in swarms {
        match by_hash.get_mut(&swarm.info_hash) {
            Some(known) => {
                known.announces_per_second += swarm.announces_per_second;
                known.seeders = known.seeders.max(swarm.seeders);
                known.leechers = known.leechers.max(swarm.leechers);
            }
            None => _ = by_hash.insert(swarm.info_hash.clone(), swarm),
        }
    }
    let mut all: Vec<_> = by_hash.into_values().collect();
    all.sort_by(|a, b| {
        b.announces_per_second.total_cmp(&a.announces_per_second).then_with(|| a.info_hash.cmp(&b.info_hash))
    });
    all.truncate(LISTED);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announces_add_up_and_peers_do_not() {
        let swarm = |info_hash: &str, rate, seeders| BusySwarm {
            info_hash: info_hash.into(),
            announces_per_second: rate,
            seeders,
            leechers: 1,
        };
        let mut all = vec![swarm("aa", 1.0, 5), swarm("bb", 2.0, 1), swarm("aa", 1.5, 4)];
        all.extend((0..30).map(|number| swarm(&format!("{number:02}"), 0.5, 0)));
        let merged = merged(all);
        assert_eq!(merged.len(), LISTED);
        let first: Vec<_> =
            merged.iter().take(3).map(|it| (&*it.info_hash, it.announces_per_second, it.seeders)).collect();
        assert_eq!(first, [("aa", 2.5, 5), ("bb", 2.0, 1), ("00", 0.5, 0)]);
    }
}
