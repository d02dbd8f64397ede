//! Test fixtures: cluster members with real links.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tidings_cluster::gossip_transport::clocks::Clocks;
use tidings_cluster::link::{LinkConfig, LinkLimits, Links, ReplyTo, Security, Service, testing};
use tidings_cluster::membership::{Gossip, Sightings};
use tidings_cluster::rpc::{Hello, ReplicationReply, ReplicationRequest};
use tidings_cluster::{Member, Members, NodeId, PartitionSet, Placement, RoutingTable, StableMember};
use tidings_common::clock::{SystemClock, Uptime};
use tidings_config::Settings;
use tidings_swarm::{KeyedHash, PartitionCount, Quota};
use tidings_telemetry::trace::Traces;

use super::ManagerArguments;
use super::topology::{OwnState, Topology, TopologyChanges};
use crate::access::Emergency;
use crate::partition::owner::Owners;
use crate::partition::routes::Routes;

pub(crate) const PARTITIONS: PartitionCount = PartitionCount::new(64);

/// A live member that holds all partitions.
pub(crate) fn member(id: &str) -> Member {
    Member { held: PartitionSet::all(PARTITIONS), ..Member::example(id) }
}

/// A live member that holds nothing yet.
pub(crate) fn newcomer(id: &str) -> Member {
    Member::example(id)
}

/// The routing table of `me`. Each partition is assigned to two non-leaving members per region, dead or alive.
pub(crate) fn table(me: &str, members: impl IntoIterator<Item = Member>) -> RoutingTable {
    let members = Members(members.into_iter().collect());
    let stable = |it: &Member| StableMember { region: it.region.clone(), id: it.id.clone(), weight: it.weight };
    let assigned = members.0.iter().filter(|member| !member.leaving).map(stable).collect();
    RoutingTable::build(&me.into(), &members, &Placement::compute(&assigned, PARTITIONS, 2), PARTITIONS)
}

/// Gossip stub that discards advertisements.
#[derive(Default)]
pub(crate) struct StubGossip {
    pub clocks: Clocks,
}

impl Gossip for StubGossip {
    fn set_held(&self, _: PartitionSet) {}

    fn set_leaving(&self, _: bool) {}

    fn set_has_lists(&self, _: bool) {}

    fn set_terms(&self, _: tidings_cluster::membership::Terms) {}

    fn sightings(&self) -> Sightings {
        Sightings::default()
    }

    fn set_stopping(&self) {}

    fn clocks(&self) -> &Clocks {
        &self.clocks
    }
}

/// Gives every request the same reply.
struct Done;

impl Service for Done {
    type Request = ReplicationRequest;

    fn handle(&self, _: &NodeId, _: ReplicationRequest, reply: ReplyTo<ReplicationReply>) {
        reply.send(&ReplicationReply::Done, true);
    }
}

/// Starts the links of one node incarnation.
pub(crate) async fn links(node: &str, incarnation: u64) -> Arc<Links> {
    let hello = Hello { region: node[..2].into(), incarnation, partitions: PARTITIONS.get(), ..testing::hello(node) };
    let config = LinkConfig { hello, security: Security::Plain, limits: LinkLimits::default() };
    testing::start(config, Arc::new(Done)).await
}

/// Waits up to a minute for a condition.
pub(crate) async fn until(condition: impl Fn() -> bool) {
    let waited = tokio::time::timeout(Duration::from_secs(60), async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    waited.await.unwrap();
}

/// A node's view of a cluster whose other nodes accept links.
pub(crate) struct View {
    /// Members as reported by gossip.
    pub members: Members,
    pub topology: Topology,
    pub gossip: Arc<StubGossip>,
    arguments: Arc<ManagerArguments>,
    /// The links of the other nodes, in the order of the members.
    pub others: Vec<Arc<Links>>,
}

impl View {
    /// The view of the first of these members.
    pub(crate) async fn new(members: impl IntoIterator<Item = Member>) -> Self {
        let mut members: Vec<Member> = members.into_iter().collect();
        let me = members[0].id.clone();
        let mut others = Vec::new();
        for member in &mut members[1..] {
            let links = links(member.id.as_str(), 1).await;
            member.link = links.local_addr();
            others.push(links);
        }
        members.sort_by(|a, b| a.id.cmp(&b.id));

        let gossip = Arc::<StubGossip>::default();
        let alone = Routes::new(table(me.as_str(), [newcomer(me.as_str())]), vec![None]);
        let arguments = Arc::new(ManagerArguments {
            links: links(me.as_str(), 1).await,
            me,
            partitions: PARTITIONS,
            replicas: 2,
            emergency: Arc::new(Emergency::new(&Settings::default())),
            hint_bytes: 1 << 20,
            quota: Arc::new(Quota::new(100, 100, 100)),
            hedge_delay: Duration::from_millis(10),
            request_timeout: Duration::from_millis(250),
            rebalance_delay: Duration::from_secs(60),
            routes: Arc::new(ArcSwap::from_pointee(alone)),
            owners: Arc::new(Owners::new(KeyedHash::new(&[1; 16]), PARTITIONS)),
            gossip: gossip.clone(),
            lifecycle: Arc::default(),
            clock: Arc::new(SystemClock::start()),
            traces: Traces::off(),
            status: Arc::default(),
        });
        let topology = Topology::new(arguments.clone());
        Self { members: Members(members), topology, gossip, arguments, others }
    }

    /// Refreshes the topology. New links connect only when the test yields.
    pub(crate) fn refresh(&mut self, now: Uptime) -> TopologyChanges {
        let me = self.members.get(&self.arguments.me).unwrap();
        self.topology.refresh(&self.members, OwnState { held: &me.held, leaving: false, stopping: false }, now)
    }

    /// Waits until all links are routable.
    pub(crate) async fn connect(&self) {
        until(|| self.arguments.links.all().iter().all(|link| link.is_routable())).await;
    }

    pub(crate) fn routes(&self) -> Arc<Routes> {
        self.arguments.routes.load_full()
    }
}
