use proptest::prelude::*;
use tidings_swarm::{Partition, PartitionCount};

use super::*;
use crate::{NodeIndex, PartitionSet, StableMember, StableMembers};

const PARTITIONS: PartitionCount = PartitionCount::new(16);

fn member(id: &str, region: &str, held: &[u16]) -> Member {
    Member { region: region.into(), held: held.iter().copied().map(Partition).collect(), ..Member::example(id) }
}

fn placement(members: &Members, replicas: u8) -> Placement {
    let stable: StableMembers = members.0.iter().filter(|member| !member.leaving).map(stable_member).collect();
    Placement::compute(&stable, PARTITIONS, replicas)
}

fn stable_member(member: &Member) -> StableMember {
    StableMember { region: member.region.clone(), id: member.id.clone(), weight: member.weight }
}

fn names(table: &RoutingTable, list: &[NodeIndex]) -> Vec<String> {
    list.iter().map(|at| table.node(*at).id.to_string()).collect()
}

/// Three nodes in each of three regions, all of which hold everything.
fn nine() -> Members {
    let all: Vec<u16> = (0..PARTITIONS.get()).collect();
    let ids = ["a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2", "c3"];
    Members(ids.into_iter().map(|id| member(id, &id[..1], &all)).collect())
}

/// The two nodes of a region that are assigned partition 0, followed by the third node.
fn order(placement: &Placement, region: &str) -> Vec<String> {
    let mut order: Vec<String> = placement.list(&region.into(), Partition(0)).map(|id| id.to_string()).collect();
    let third = (1..=3).map(|number| format!("{region}{number}")).find(|id| !order.contains(id));
    order.extend(third);
    order
}

#[test]
fn candidates_start_with_local_region() {
    let members = nine();
    let placement = placement(&members, 2);
    let table = RoutingTable::build(&"b1".into(), &members, &placement, PARTITIONS);
    let expected: Vec<String> = ["b", "c", "a"].iter().flat_map(|region| order(&placement, region)).collect();
    assert_eq!(names(&table, table.candidates(Partition(0))), expected);
    assert_eq!(names(&table, table.in_region(Partition(0))), expected[..3]);
    assert_eq!(names(&table, table.assigned(Partition(0))), expected[..2]);
    assert_eq!(names(&table, table.first_in_other_regions(Partition(0))), [&*expected[3], &*expected[6]]);
    assert_eq!(table.fingerprint(), placement.fingerprint());
    assert!(table.is_held_here(Partition(0)) && !table.is_alone());
    assert_eq!(table.node(table.me()).id, "b1".into());
}

#[test]
fn unavailable_primary_only_receives_deltas() {
    let members = nine();
    let placement = placement(&members, 2);
    let [first, second, third] = order(&placement, "a").try_into().unwrap();
    let me: NodeId = third.as_str().into();
    for dead in [true, false] {
        let mut members = members.clone();
        let primary = members.0.iter_mut().find(|member| member.id.as_str() == first).unwrap();
        if dead {
            primary.alive = false;
        } else {
            primary.held.remove(Partition(0));
        }
        let table = RoutingTable::build(&me, &members, &placement, PARTITIONS);
        assert_eq!(names(&table, table.in_region(Partition(0))), [&*second, &*third]);
        assert_eq!(names(&table, table.assigned(Partition(0))), [&*first, &*second]);
        assert_eq!(names(&table, table.replicas(Partition(0))), [&*first, &*second]);
        assert!(!table.is_assigned_here(Partition(0)) && table.is_held_here(Partition(0)));
    }
}

#[test]
fn leaving_holder_ranks_last_in_region() {
    let mut members = nine();
    let stale = placement(&members, 2);
    let [first, second, third] = order(&stale, "a").try_into().unwrap();
    members.0.iter_mut().find(|member| member.id.as_str() == first).unwrap().leaving = true;
    let table = RoutingTable::build(&"b1".into(), &members, &stale, PARTITIONS);
    let a: Vec<String> =
        names(&table, table.candidates(Partition(0))).into_iter().filter(|id| id.starts_with('a')).collect();
    assert_eq!(a, [second, third, first]);
}

#[test]
fn cross_region_deltas_prefer_live_nodes() {
    let mut members = nine();
    let placement = placement(&members, 2);
    let [first, second, _] = order(&placement, "a").try_into().unwrap();
    for member in &mut members.0[..3] {
        member.held = PartitionSet::default();
    }
    let cross_region = |members: &Members| {
        let table = RoutingTable::build(&"b1".into(), members, &placement, PARTITIONS);
        names(&table, table.first_in_other_regions(Partition(0))).pop().unwrap()
    };
    assert_eq!(cross_region(&members), first);
    members.0.iter_mut().find(|member| member.id.as_str() == first).unwrap().alive = false;
    assert_eq!(cross_region(&members), second);
    for member in members.0.iter_mut() {
        member.alive = false;
    }
    assert_eq!(cross_region(&members), first);
}

#[test]
fn alone_requires_no_other_member() {
    let mut members = Members(vec![member("a", "eu", &[])]);
    let table = RoutingTable::build(&"a".into(), &members, &placement(&members, 2), PARTITIONS);
    assert!(table.is_alone() && table.is_assigned_here(Partition(3)));
    assert_eq!(
        (table.candidates(Partition(3)), table.replicas(Partition(3)), table.first_in_other_regions(Partition(3))),
        (&[][..], &[][..], &[][..])
    );
    assert_eq!(table.assigned(Partition(3)), [NodeIndex(0)]);
    assert!(table.assigned(Partition(PARTITIONS.get())).is_empty() && table.candidates(Partition(u16::MAX)).is_empty());
    members.0.push(member("b", "us", &[]));
    members.0[1].alive = false;
    assert!(!RoutingTable::build(&"a".into(), &members, &placement(&members, 2), PARTITIONS).is_alone());
}

#[test]
fn gateway_node_is_never_alone() {
    let gateway = Members(vec![Member { weight: 0, ..member("a", "eu", &[]) }]);
    assert!(!RoutingTable::build(&"a".into(), &gateway, &placement(&gateway, 2), PARTITIONS).is_alone());
}

#[test]
fn non_member_can_build_table() {
    let members = nine();
    let table = RoutingTable::build(&"x".into(), &members, &placement(&members, 2), PARTITIONS);
    assert_eq!(
        (table.in_region(Partition(0)), table.assigned(Partition(0)), table.candidates(Partition(0)).len()),
        (&[][..], &[][..], 9)
    );
    assert!(table.nodes().get(table.me().index()).is_none());
    assert!(!table.is_assigned_here(Partition(0)) && !table.is_held_here(Partition(0)));
}

prop_compose! {
    fn any_member()(
        region in 0..3u8,
        leaving in prop::bool::weighted(0.2),
        alive in prop::bool::weighted(0.7),
        held in prop::collection::vec(0..PARTITIONS.get(), 0..24),
        assigned in prop::bool::weighted(0.8),
    ) -> (Member, bool) {
        let mut member = member("", ["eu", "sa", "us"][usize::from(region)], &held);
        (member.leaving, member.alive) = (leaving, alive);
        (member, assigned)
    }
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn routing_invariants_hold(
        any in prop::collection::vec(any_member(), 1..12), me in any::<prop::sample::Index>(), r in 1..4u8,
    ) {
        let mut members = Members::default();
        let mut stable = Vec::new();
        for (number, (mut member, assigned)) in any.into_iter().enumerate() {
            member.id = format!("n{number:02}").as_str().into();
            if assigned {
                stable.push(stable_member(&member));
            }
            members.0.push(member);
        }
        let me = me.get(&members.0);
        let placement = Placement::compute(&stable.into_iter().collect(), PARTITIONS, r);
        let table = RoutingTable::build(&me.id, &members, &placement, PARTITIONS);
        let at = |node: &NodeIndex| &members.0[node.index()];
        let place = |node: &NodeIndex, partition| {
            placement.list(&at(node).region, partition).position(|id| *id == at(node).id)
        };

        for partition in PARTITIONS.iter() {
            let holders = members.0.iter().filter(|member| member.alive && member.held.contains(partition));
            let candidates = table.candidates(partition);
            prop_assert_eq!(candidates.len(), holders.count());
            prop_assert!(candidates.iter().all(|node| at(node).alive && at(node).held.contains(partition)));
            let distance = |region: &Region| ((*region != me.region), (*region < me.region), region.clone());
            let keys = candidates.iter().map(|node| (distance(&at(node).region), at(node).leaving,
                place(node, partition).filter(|_| !at(node).leaving).unwrap_or(usize::MAX), *node));
            // Strictly ascending, and so no node is listed twice.
            prop_assert!(keys.clone().zip(keys.skip(1)).all(|(a, b)| a < b));
            let home = candidates.iter().filter(|node| at(node).region == me.region).count();
            prop_assert_eq!(table.in_region(partition), &candidates[..home]);

            let assigned: Vec<&NodeId> = table.assigned(partition).iter().map(|node| &at(node).id).collect();
            prop_assert_eq!(&assigned, &placement.list(&me.region, partition).collect::<Vec<_>>());
            prop_assert_eq!(table.is_assigned_here(partition), assigned.contains(&&me.id));
            prop_assert_eq!(table.is_held_here(partition), me.held.contains(partition));

            let mut replicas = table.replicas(partition).to_vec();
            replicas.sort();
            let mut expected = [table.assigned(partition), table.in_region(partition)].concat();
            expected.retain(|node| *node != table.me());
            expected.sort();
            expected.dedup();
            prop_assert_eq!(replicas, expected);

            let cross_region = table.first_in_other_regions(partition);
            prop_assert!(cross_region.iter().all(|node| at(node).region != me.region));
            prop_assert!(cross_region.is_sorted_by(|a, b| distance(&at(a).region) < distance(&at(b).region)));
            for region in ["eu", "sa", "us"].map(Region::from).into_iter().filter(|region| *region != me.region) {
                let first = candidates.iter().find(|node| at(node).region == region);
                let chosen = cross_region.iter().find(|node| at(node).region == region);
                prop_assert!(first.is_none() || first == chosen);
                let has_assigned = placement.list(&region, partition).next().is_some();
                prop_assert_eq!(chosen.is_some(), first.is_some() || has_assigned);
            }
        }
    }
}
