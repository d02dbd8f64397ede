//! Per-partition targets for requests and replication.

use std::net::SocketAddr;

use tidings_config::Replicate;
use tidings_swarm::{Partition, PartitionCount};

use crate::placement::ring::RegionPlacement;
use crate::{Member, Members, NodeId, Placement, Region};

#[cfg(test)]
mod tests;

/// The position of a node in a [`RoutingTable`]; meaningless in any other table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIndex(pub u16);

impl NodeIndex {
    /// Returns the index into [`RoutingTable::nodes`].
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// The routing attributes of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableNode {
    pub id: NodeId,
    pub region: Region,
    /// The node's start time, as in [`Member::incarnation`].
    pub incarnation: u64,
    /// Advertised RPC address.
    pub link: SocketAddr,
    pub alive: bool,
    /// The node's process is stopping or has stopped, as in [`Member::stopping`].
    pub is_stopping: bool,
    /// The node has weight 0 and holds no partitions.
    pub is_gateway: bool,
    /// Data that the node's region shares with other regions.
    pub replicate: Replicate,
}

/// One node's view of the request and replication targets of every partition.
///
/// Rebuilt when membership or placement changes. Lookups do not allocate, and are empty for an unknown partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutingTable {
    nodes: Vec<TableNode>,
    me: NodeIndex,
    fingerprint: u64,
    alone: bool,
    partitions: PartitionCount,
    rows: Vec<Row>,
    /// For each partition in turn: candidates, assigned nodes, replicas and cross-region targets.
    lists: Vec<NodeIndex>,
}

/// Offset and lengths of one partition's lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Row {
    start: u32,
    in_region: u16,
    candidates: u16,
    assigned: u16,
    replicas: u16,
    cross_region: u16,
    assigned_here: bool,
    held_here: bool,
}

impl RoutingTable {
    /// Builds the table of node `me`. Assigned nodes that are not in `members` have no address and are omitted. If `me`
    /// is not a member, all nodes count as remote-region nodes and nothing is assigned or held locally.
    pub fn build(me: &NodeId, members: &Members, placement: &Placement, partitions: PartitionCount) -> Self {
        let members = &members.0[..members.0.len().min(usize::from(u16::MAX))];
        let own = members.iter().position(|member| member.id == *me);
        let regions = regions(members, placement, own.map(|at| &members[at].region));
        let mut table = Self {
            nodes: members.iter().map(TableNode::from).collect(),
            me: NodeIndex(own.unwrap_or(members.len()) as u16),
            fingerprint: placement.fingerprint(),
            alone: members.iter().all(|member| member.id == *me && member.alive && member.weight > 0),
            partitions,
            rows: Vec::with_capacity(usize::from(partitions.get())),
            lists: Vec::new(),
        };
        for partition in partitions.iter() {
            table.add(partition, members, &regions, own.is_some());
        }
        table.lists.shrink_to_fit();
        table
    }

    /// All members, sorted by id; the lists hold indexes into it.
    pub fn nodes(&self) -> &[TableNode] {
        &self.nodes
    }

    /// The node with this index.
    ///
    /// # Panics
    /// Panics if `index` is out of range, which an index from another table may be.
    pub fn node(&self, index: NodeIndex) -> &TableNode {
        &self.nodes[index.index()]
    }

    /// The index of a node, if it is a member.
    pub fn index_of(&self, id: &NodeId) -> Option<NodeIndex> {
        self.nodes.binary_search_by(|node| node.id.cmp(id)).ok().map(|at| NodeIndex(at as u16))
    }

    pub fn indexes(&self) -> impl Iterator<Item = NodeIndex> + use<> {
        (0..self.nodes.len() as u16).map(NodeIndex)
    }

    /// The region of this node, if it is a member.
    pub fn own_region(&self) -> Option<&Region> {
        self.nodes.get(self.me.index()).map(|me| &me.region)
    }

    /// Whether a node is in this node's region.
    pub fn is_in_own_region(&self, index: NodeIndex) -> bool {
        Some(&self.node(index).region) == self.own_region()
    }

    /// Whether a node is in another region and either region enforces data residency. Announces and region-local
    /// records must not be sent to such a node.
    pub fn crosses_residency_boundary(&self, index: NodeIndex) -> bool {
        let keeps = |replicate| replicate != Replicate::Full;
        !self.is_in_own_region(index) && (keeps(self.node(index).replicate) || keeps(self.replicate()))
    }

    /// Returns the data that this region shares with other regions.
    pub fn replicate(&self) -> Replicate {
        self.nodes.get(self.me.index()).map_or(Replicate::Full, |me| me.replicate)
    }

    /// Whether this node is stopping.
    pub fn is_stopping(&self) -> bool {
        self.nodes.get(self.me.index()).is_some_and(|me| me.is_stopping)
    }

    /// This node's index in [`Self::nodes`].
    pub fn me(&self) -> NodeIndex {
        self.me
    }

    pub fn partitions(&self) -> PartitionCount {
        self.partitions
    }

    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// All live holders of a partition, in the order in which requests try them: this node's region first, then the
    /// others by name, beginning after this one. Within a region: assigned nodes in order of placement, then other
    /// holders, then leaving ones.
    pub fn candidates(&self, partition: Partition) -> &[NodeIndex] {
        let row = self.row(partition);
        self.lists(row.start, 0, row.candidates)
    }

    /// The candidates in this node's region, a prefix of [`Self::candidates`].
    pub fn in_region(&self, partition: Partition) -> &[NodeIndex] {
        let row = self.row(partition);
        self.lists(row.start, 0, row.in_region)
    }

    /// The nodes of this region that are assigned a partition, including dead ones.
    pub fn assigned(&self, partition: Partition) -> &[NodeIndex] {
        let row = self.row(partition);
        self.lists(row.start, u32::from(row.candidates), row.assigned)
    }

    /// Whether this node is assigned a partition.
    pub fn is_assigned_here(&self, partition: Partition) -> bool {
        self.row(partition).assigned_here
    }

    /// Whether this node holds a partition, according to its own gossip.
    pub fn is_held_here(&self, partition: Partition) -> bool {
        self.row(partition).held_here
    }

    /// The other nodes in this region that receive deltas: all assigned nodes, even dead ones, and all live holders.
    pub fn replicas(&self, partition: Partition) -> &[NodeIndex] {
        let row = self.row(partition);
        self.lists(row.start, u32::from(row.candidates) + u32::from(row.assigned), row.replicas)
    }

    /// The delta target in each other region: its first candidate, else its first live assigned node, else its first
    /// assigned node.
    pub fn first_in_other_regions(&self, partition: Partition) -> &[NodeIndex] {
        let row = self.row(partition);
        let before = u32::from(row.candidates) + u32::from(row.assigned) + u32::from(row.replicas);
        self.lists(row.start, before, row.cross_region)
    }

    /// Whether this node is the only known member, dead or alive, and so serves partitions without holding them.
    ///
    /// False for a node that is excluded from its cluster, for example by clock skew, and for a gateway node, even if
    /// gossip has forgotten all other nodes.
    pub fn is_alone(&self) -> bool {
        self.alone
    }

    /// Size of the lists in bytes, excluding the nodes.
    #[cfg(any(test, feature = "test-util"))]
    pub fn size(&self) -> usize {
        size_of_val(self.rows.as_slice()) + size_of_val(self.lists.as_slice())
    }

    fn row(&self, partition: Partition) -> Row {
        self.rows.get(partition.index()).copied().unwrap_or_default()
    }

    fn lists(&self, start: u32, before: u32, count: u16) -> &[NodeIndex] {
        let start = start as usize + before as usize;
        &self.lists[start..start + usize::from(count)]
    }

    /// Adds the next partition. If `own`, the first of the regions is this node's.
    fn add(&mut self, partition: Partition, members: &[Member], regions: &[RegionMembers<'_>], own: bool) {
        let (home, others) = regions.split_at(usize::from(own));
        let start = self.lists.len();
        let mut row = Row { start: start as u32, ..Row::default() };

        for region in home {
            region.add_holders(partition, members, &mut self.lists);
        }
        row.in_region = (self.lists.len() - start) as u16;
        let mut cross_region = Vec::new();
        for region in others {
            let first = self.lists.len();
            region.add_holders(partition, members, &mut self.lists);
            let assigned = || region.assigned(partition);
            let alive = || assigned().find(|node| members[node.index()].alive);
            cross_region.extend(self.lists.get(first).copied().or_else(alive).or_else(|| assigned().next()));
        }
        let assigned_at = self.lists.len();
        row.candidates = (assigned_at - start) as u16;

        for region in home {
            self.lists.extend(region.assigned(partition));
        }
        let replicas_at = self.lists.len();
        row.assigned = (replicas_at - assigned_at) as u16;
        let assigned = &self.lists[assigned_at..replicas_at];
        row.assigned_here = assigned.contains(&self.me);
        row.held_here = own && members[self.me.index()].held.contains(partition);

        for at in (assigned_at..replicas_at).chain(start..start + usize::from(row.in_region)) {
            let node = self.lists[at];
            if node != self.me && !self.lists[replicas_at..].contains(&node) {
                self.lists.push(node);
            }
        }
        row.replicas = (self.lists.len() - replicas_at) as u16;
        row.cross_region = cross_region.len() as u16;
        self.lists.extend(cross_region);
        self.rows.push(row);
    }
}

impl From<&Member> for TableNode {
    fn from(member: &Member) -> Self {
        Self {
            id: member.id.clone(),
            region: member.region.clone(),
            incarnation: member.incarnation,
            link: member.link,
            alive: member.alive,
            is_stopping: member.stopping,
            is_gateway: member.weight == 0,
            replicate: member.replicate,
        }
    }
}

/// A region's members.
struct RegionMembers<'a> {
    /// Sorted by id, with leaving members last.
    members: Vec<NodeIndex>,
    placement: Option<&'a RegionPlacement>,
    /// Maps placement indexes to table indexes; `None` for non-members.
    assigned: Vec<Option<NodeIndex>>,
}

impl RegionMembers<'_> {
    /// The nodes assigned to a partition.
    fn assigned(&self, partition: Partition) -> impl Iterator<Item = NodeIndex> {
        let row = self.placement.map(|placement| placement.row(partition)).unwrap_or_default();
        row.iter().filter_map(|at| self.assigned[usize::from(*at)])
    }

    /// Appends the live holders of a partition: assigned nodes in order, then other nodes, then leaving nodes.
    fn add_holders(&self, partition: Partition, members: &[Member], lists: &mut Vec<NodeIndex>) {
        let start = lists.len();
        let assigned = self.assigned(partition).filter(|node| !members[node.index()].leaving);
        for node in assigned.chain(self.members.iter().copied()) {
            let member = &members[node.index()];
            if member.alive && member.held.contains(partition) && !lists[start..].contains(&node) {
                lists.push(node);
            }
        }
    }
}

/// The members by region: this node's first, then the others by name, beginning after it.
fn regions<'a>(members: &[Member], placement: &'a Placement, own: Option<&Region>) -> Vec<RegionMembers<'a>> {
    let mut names: Vec<&Region> = members.iter().map(|member| &member.region).collect();
    names.sort();
    names.dedup();
    if let Some(own) = own {
        let at = names.partition_point(|name| *name < own);
        names.rotate_left(at);
    }
    let region = |name: &Region| {
        let mut here: Vec<NodeIndex> =
            (0..).map(NodeIndex).zip(members).filter(|(_, member)| member.region == *name).map(|(at, _)| at).collect();
        here.sort_by_key(|at| members[at.index()].leaving);
        let index = |id: &NodeId| here.iter().copied().find(|at| members[at.index()].id == *id);
        let placement = placement.region(name);
        let assigned = placement.map(|placement| placement.nodes.iter().map(index).collect()).unwrap_or_default();
        RegionMembers { members: here, placement, assigned }
    };
    names.into_iter().map(region).collect()
}
