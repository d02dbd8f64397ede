//! Gossip convergence and traffic, with real chitchat and node state over in-memory channels. Delivery is instant; a
//! real network adds its latency to each round.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chitchat::transport::ChannelTransport;
use tidings_cluster::gossip_transport::seal::MAX_PAYLOAD;
use tidings_cluster::membership::Gossip;
use tidings_cluster::{
    Members, Membership, MembershipConfig, NodeDescriptor, PartitionSet, Placement, StableMember, StableMembers,
};
use tidings_common::clock::{Clock, Now, Uptime};
use tidings_common::identity::Label;
use tidings_swarm::PartitionCount;
use tokio::sync::watch;
use tokio::time::sleep;

const REGIONS: [&str; 3] = ["ap", "eu", "us"];
const REPLICAS: u8 = 2;
const GOSSIP_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Duration of the steady-state traffic measurement.
const TRAFFIC_WINDOW: Duration = Duration::from_secs(30);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);
/// Bytes that the seal, UDP and IPv4 add to a message.
const ENVELOPE: u64 = (65_507 - MAX_PAYLOAD + 28) as u64;

pub const TABLE_HEADER: &str = "\
| Nodes | Partitions | Start | Change | Join | Leave | Node failure | Region failure | Traffic/node | Datagram | CPU |
| ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |";

/// tokio's paused clock, which advances only while all tasks wait.
struct VirtualClock(tokio::time::Instant);

impl Clock for VirtualClock {
    fn now(&self) -> Now {
        let uptime = self.0.elapsed();
        Now { uptime: Uptime::ZERO + uptime, wall_millis: 1_700_000_000_000 + uptime.as_millis() as u64 }
    }
}

struct Node {
    membership: Membership,
    members: watch::Receiver<Arc<Members>>,
}

struct Cluster {
    transport: ChannelTransport,
    clock: Arc<dyn Clock>,
    partitions: u16,
    /// Partitions of each node, including stopped nodes.
    held: Vec<PartitionSet>,
    nodes: Vec<Option<Node>>,
}

fn name(node: usize) -> String {
    format!("{}-{:03}", REGIONS[node % REGIONS.len()], node / REGIONS.len() + 1)
}

fn addr(node: usize) -> SocketAddr {
    ([10, 0, (node >> 8) as u8, node as u8], 7071).into()
}

impl Cluster {
    fn new(nodes: usize, partitions: u16) -> Self {
        let member = |node| StableMember { region: name(node)[..2].into(), id: name(node).as_str().into(), weight: 1 };
        let ring: StableMembers = (0..nodes).map(member).collect();
        let placement = Placement::compute(&ring, PartitionCount::new(partitions), REPLICAS);
        let held = |node| {
            let StableMember { region, id, .. } = member(node);
            PartitionCount::new(partitions)
                .iter()
                .filter(|at| placement.list(&region, *at).any(|other| *other == id))
                .collect()
        };
        Self {
            transport: ChannelTransport::with_mtu(MAX_PAYLOAD),
            clock: Arc::new(VirtualClock(tokio::time::Instant::now())),
            partitions,
            held: (0..nodes).map(held).collect(),
            nodes: Vec::new(),
        }
    }

    async fn start(&mut self) {
        let node = self.nodes.len();
        let me = NodeDescriptor {
            id: name(node).as_str().into(),
            region: name(node)[..2].into(),
            incarnation: self.clock.now().wall_millis,
            link: addr(node),
            weight: 1,
            replicate: Default::default(),
            partitions: self.partitions,
            replicas: REPLICAS,
            peer_ttl: 2700,
            secret: 1,
            label: Label::default(),
            versions: [1, 1],
        };
        let config = MembershipConfig {
            cluster: "scale".into(),
            me,
            listen: addr(node),
            advertise: addr(node),
            seeds: (0..REGIONS.len()).map(|seed| addr(seed).to_string()).collect(),
            gossip_interval: GOSSIP_INTERVAL,
            clocks: Arc::default(),
        };
        let transport = Arc::new(self.transport.clone());
        let membership = Membership::start(config, transport, self.clock.clone()).await.expect("gossip starts");
        membership.set_held(self.held[node].clone());
        let members = membership.members();
        self.nodes.push(Some(Node { membership, members }));
    }

    /// Returns the time until `seen` is true for every node's member list.
    async fn until(&self, seen: impl Fn(&Members) -> bool) -> Duration {
        let began = tokio::time::Instant::now();
        while !self.nodes.iter().flatten().all(|node| seen(&node.members.borrow())) {
            assert!(began.elapsed() < CONVERGENCE_TIMEOUT, "no convergence within {CONVERGENCE_TIMEOUT:?}");
            sleep(POLL_INTERVAL).await;
        }
        began.elapsed()
    }

    /// The time until every node sees exactly these nodes alive, with all the partitions that they hold.
    async fn until_alive(&self, alive: impl Fn(usize) -> bool) -> Duration {
        let expected: Vec<_> =
            (0..self.nodes.len()).filter(|node| alive(*node)).map(|node| (name(node), node)).collect();
        self.until(|members| {
            let live: Vec<_> = members.0.iter().filter(|member| member.alive).collect();
            let same = |(name, node): &(String, usize)| {
                let found = live.binary_search_by(|member| member.id.as_str().cmp(name));
                found.is_ok_and(|at| live[at].held == self.held[*node])
            };
            live.len() == expected.len() && expected.iter().all(same)
        })
        .await
    }
}

/// Measures one cluster size and returns its table row.
pub fn row(nodes: usize, partitions: u16) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    runtime.expect("a runtime").block_on(measure(nodes, partitions))
}

async fn measure(nodes: usize, partitions: u16) -> String {
    // The extra node joins later.
    let mut cluster = Cluster::new(nodes + 1, partitions);
    let began = tokio::time::Instant::now();
    for _ in 0..nodes {
        cluster.start().await;
    }
    cluster.until_alive(|_| true).await;
    let start = began.elapsed();

    sleep(Duration::from_secs(5)).await;
    let before = cluster.transport.statistics();
    let real = Instant::now();
    sleep(TRAFFIC_WINDOW).await;
    let after = cluster.transport.statistics();
    let real = real.elapsed();
    let datagrams = after.num_messages_total - before.num_messages_total;
    let bytes = after.num_bytes_total - before.num_bytes_total + datagrams * ENVELOPE;
    let rate = bytes as f64 / TRAFFIC_WINDOW.as_secs_f64() / nodes as f64 / 1024.0;
    let processor = real.as_secs_f64() / TRAFFIC_WINDOW.as_secs_f64() / nodes as f64 * 100.0;

    let moved = nodes - 1;
    cluster.held[moved] = PartitionCount::new(partitions).iter().step_by(3).collect();
    let at = cluster.nodes[moved].as_ref().expect("the node is running");
    at.membership.set_held(cluster.held[moved].clone());
    let change = cluster.until_alive(|_| true).await;

    cluster.start().await;
    let join = cluster.until_alive(|_| true).await;

    let leaving = name(nodes);
    cluster.nodes[nodes].as_ref().expect("the node is running").membership.set_leaving(true);
    let left = |member: &tidings_cluster::Member| member.id.as_str() == leaving && member.leaving;
    let leave = cluster.until(|members| members.0.iter().any(left)).await;

    // Fail that node, then a whole region. The seeds in the other regions survive.
    cluster.nodes[nodes] = None;
    let death = cluster.until_alive(|node| node != nodes).await;
    let lost = |node: usize| node == nodes || node % REGIONS.len() == 2;
    for node in (0..nodes).filter(|node| lost(*node)) {
        cluster.nodes[node] = None;
    }
    let region = cluster.until_alive(|node| !lost(node)).await;

    let [start, change, join, leave, death, region] =
        [start, change, join, leave, death, region].map(|time| format!("{:.1} s", time.as_secs_f64()));
    format!(
        "| {nodes} | {partitions} | {start} | {change} | {join} | {leave} | {death} | {region} | {rate:.0} KiB/s \
         | {} B | {processor:.2} % |",
        bytes / datagrams.max(1)
    )
}
