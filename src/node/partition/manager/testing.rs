//! Members of a cluster, and real links to them, for the tests of the manager.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;

use super::arguments::{Gossip, ManagerArguments};
use super::topology::{OwnState, Topology, TopologyChanges};
use crate::access::Emergency;
use crate::partition::owner::Owners;
use crate::partition::replication::Routes;
use tidings_cluster::gossip::clocks::Clocks;
use tidings_cluster::link::net::SystemNet;
use tidings_cluster::link::{LinkConfig, LinkLimits, Links, ReplyTo, Security, Service, VERSIONS};
use tidings_cluster::rpc::{Hello, Reply, Request};
use tidings_cluster::{Member, Members, NodeId, PartitionSet, Placement, RoutingTable, StableMember};
use tidings_common::clock::SystemClock;
use tidings_common::config::Settings;
use tidings_common::telemetry::trace::Traces;
use tidings_swarm::{KeyedHash, PartitionCount};

pub const PARTITIONS: PartitionCount = PartitionCount::new(64);

/// A live member that holds all partitions.
pub fn member(id: &str) -> Member {
    Member { held: PartitionSet::all(PARTITIONS), ..Member::example(id) }
}

/// A live member that holds nothing yet.
pub fn newcomer(id: &str) -> Member {
    Member::example(id)
}

/// The table of node `me`. Partitions are assigned to two members of each region, dead or alive, but to none that leaves.
pub fn table(me: &str, members: impl IntoIterator<Item = Member>) -> RoutingTable {
    let members = Members(members.into_iter().collect());
    let stable = |it: &Member| StableMember { region: it.region.clone(), id: it.id.clone(), weight: it.weight };
    let placed = members.0.iter().filter(|member| !member.leaving).map(stable).collect();
    RoutingTable::build(&me.into(), &members, &Placement::compute(&placed, PARTITIONS, 2), PARTITIONS)
}

/// Gossip that reaches no other node.
#[derive(Default)]
pub struct Silent {
    pub clocks: Clocks,
}

impl Gossip for Silent {
    fn set_held(&self, _: PartitionSet) {}

    fn set_leaving(&self) {}

    fn clocks(&self) -> &Clocks {
        &self.clocks
    }
}

/// Gives every request the same reply.
struct Done;

impl Service for Done {
    fn handle(&self, _: &NodeId, _: Request, reply: ReplyTo) {
        reply.send(&Reply::Done, true);
    }
}

/// The links of a start of a node.
pub async fn links(node: &str, incarnation: u64) -> Arc<Links> {
    let hello = Hello {
        cluster: "test".into(),
        node: node.into(),
        region: node[..2].into(),
        incarnation,
        versions: VERSIONS,
        partitions: PARTITIONS.get(),
        replicas: 2,
        peer_ttl: 2400,
        secret: 1,
    };
    let config = LinkConfig { hello, security: Security::Plain, limits: LinkLimits::default() };
    let (any, clock) = (([127, 0, 0, 1], 0).into(), Arc::new(SystemClock::start()));
    Links::start(any, config, Arc::new(SystemNet), clock, Arc::new(Done)).await.unwrap()
}

/// Waits until something holds.
pub async fn until(holds: impl Fn() -> bool) {
    let waited = tokio::time::timeout(Duration::from_secs(60), async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    waited.await.unwrap();
}

/// A node's view of a cluster whose other nodes accept links.
pub struct View {
    /// As gossip reports them.
    pub members: Members,
    pub topology: Topology,
    pub gossip: Arc<Silent>,
    arguments: Arc<ManagerArguments>,
    /// The links of the other nodes, in the order of the members.
    pub others: Vec<Arc<Links>>,
}

impl View {
    /// The view of the first of these members.
    pub async fn new(members: impl IntoIterator<Item = Member>) -> Self {
        let mut members: Vec<Member> = members.into_iter().collect();
        let (me, mut others) = (members[0].id.clone(), Vec::new());
        for member in &mut members[1..] {
            let links = links(member.id.as_str(), 1).await;
            member.link = links.local_addr();
            others.push(links);
        }
        members.sort_by(|a, b| a.id.cmp(&b.id));

        let gossip = Arc::<Silent>::default();
        let alone = Routes::new(table(me.as_str(), [newcomer(me.as_str())]), vec![None]);
        let arguments = Arc::new(ManagerArguments {
            links: links(me.as_str(), 1).await,
            me,
            has_seeds: true,
            partitions: PARTITIONS,
            replicas: 2,
            emergency: Arc::new(Emergency::new(&Settings::default())),
            hint_bytes: 1 << 20,
            ack_deadline: Duration::from_millis(125),
            stable_after: Duration::from_secs(60),
            routes: Arc::new(ArcSwap::from_pointee(alone)),
            owners: Arc::new(Owners::new(KeyedHash::new(&[1; 16]), PARTITIONS)),
            gossip: gossip.clone(),
            clock: Arc::new(SystemClock::start()),
            traces: Traces::off(),
            status: Arc::default(),
        });
        let topology = Topology::new(arguments.clone());
        Self { members: Members(members), topology, gossip, arguments, others }
    }

    /// Follows the members and the links. New links open only while the test waits.
    pub fn refresh(&mut self, now: Duration) -> TopologyChanges {
        let held = self.members.get(&self.arguments.me).unwrap().held.clone();
        self.topology.refresh(&self.members, OwnState { held: &held, leaving: false }, now)
    }

    /// Waits until the links to all others work.
    pub async fn connect(&self) {
        until(|| self.arguments.links.all().iter().all(|link| link.is_routable())).await;
    }

    pub fn routes(&self) -> Arc<Routes> {
        self.arguments.routes.load_full()
    }
}
