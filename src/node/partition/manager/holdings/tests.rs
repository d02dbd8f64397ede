use super::*;
use crate::partition::manager::testing::{PARTITIONS, View, member, newcomer, table};
use tidings_cluster::Member;

fn dead(id: &str) -> Member {
    Member { alive: false, ..member(id) }
}

/// What "eu-1" holds, which took up everything.
fn everything() -> Holdings {
    Holdings { held: PartitionSet::all(PARTITIONS), ..Holdings::new(PARTITIONS) }
}

/// Whether "eu-1" releases the partitions that are assigned only to others.
fn releases(leaving: bool, others: impl IntoIterator<Item = Member>) -> bool {
    let table = table("eu-1", [Member { leaving, ..member("eu-1") }].into_iter().chain(others));
    let surplus = PARTITIONS.iter().filter(|partition| !table.is_placed_here(*partition)).count();
    let mut holdings = everything();
    holdings.release_surplus(&table, leaving, |_| false, Duration::ZERO);
    let released = holdings.dropping();
    assert!(surplus > 0 && [0, surplus].contains(&released), "{released} of {surplus}");
    released > 0
}

#[test]
fn a_copy_stays_until_all_nodes_that_are_assigned_the_partition_hold_it() {
    assert!(releases(false, [member("eu-2"), member("eu-3")]));
    assert!(!releases(false, [member("eu-2"), newcomer("eu-3")]));
    assert!(!releases(false, [member("eu-2"), dead("eu-3")]), "one copy would be left");
    assert!(!releases(false, [dead("eu-2"), dead("eu-3")]), "no copy would be left");
}

#[test]
fn a_leaving_node_waits_for_a_live_node_that_has_its_copy() {
    assert!(releases(true, [member("eu-2"), member("eu-3")]));
    assert!(releases(true, [member("eu-2"), dead("eu-3")]));
    assert!(!releases(true, [member("eu-2"), newcomer("eu-3")]));
    assert!(!releases(true, [dead("eu-2")]));
    assert!(releases(true, []), "there is none to wait for");
}

#[test]
fn after_a_cut_a_copy_stays_until_it_was_compared() {
    let table = table("eu-1", ["eu-1", "eu-2", "eu-3"].map(member));
    let mut holdings = everything();
    holdings.release_surplus(&table, false, |node| node.as_str() == "eu-3", Duration::ZERO);
    assert_eq!(holdings.held, PartitionSet::all(PARTITIONS));
    holdings.release_surplus(&table, false, |_| false, Duration::ZERO);
    assert!(holdings.dropping() > 0);
}

#[tokio::test]
async fn other_regions_are_pulled_from_only_if_this_one_has_no_holder() {
    for (holder, from) in [(member("eu-1"), "eu-1"), (newcomer("eu-1"), "us-1")] {
        let mut view = View::new([newcomer("eu-2"), holder, member("us-1")]).await;
        view.refresh(Duration::ZERO);
        view.connect().await;

        let mut holdings = Holdings::new(PARTITIONS);
        // The first attempt was refused.
        let retry = |partition| (partition, Retry { attempts: 1, at: Duration::ZERO });
        holdings.retries = PARTITIONS.iter().map(retry).collect();
        let pulls = holdings.start_pulls(&view.routes(), true, Duration::ZERO);
        assert!(!pulls.is_empty() && pulls.iter().all(|(_, link)| link.target().id.as_str() == from));
    }
}
