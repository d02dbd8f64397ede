use proptest::prelude::*;

use super::*;

const NONE: [&str; 0] = [];

fn node(id: &str, suspects: &[&str]) -> Member {
    Member::example(id).suspecting(suspects, Level::FULL)
}

fn gateway(id: &str, suspects: &[&str]) -> Member {
    Member { weight: 0, ..node(id, suspects) }
}

fn demoted(members: &[Member]) -> Vec<String> {
    Demotions::new(members).nodes.keys().map(NodeId::to_string).collect()
}

#[test]
fn two_witnesses_demote_a_node_that_blames_them() {
    let members = [node("eu-1", &["eu-3"]), node("eu-2", &["eu-3"]), node("eu-3", &["eu-1", "eu-2"])];
    let demotion = Demotion { level: Level::FULL, witnesses: vec!["eu-1".into(), "eu-2".into()], percent: 80 };
    assert_eq!(Demotions::new(&members).nodes, BTreeMap::from([(NodeId::from("eu-3"), demotion)]));
}

#[test]
fn slow_link_demotes_neither_end() {
    assert_eq!(demoted(&[node("eu-1", &["eu-2"]), node("eu-2", &["eu-1"]), node("eu-3", &[])]), NONE);
    assert_eq!(demoted(&[node("eu-1", &["eu-2"]), node("eu-2", &["eu-1"])]), NONE);
}

#[test]
fn sick_observer_is_no_witness() {
    let with = |observer| demoted(&[observer, node("eu-2", &["eu-3"]), node("eu-3", &[]), node("eu-4", &[])]);
    assert_eq!(with(node("eu-1", &["eu-3"])), ["eu-3"]);
    assert_eq!(with(Member { alive: false, ..node("eu-1", &["eu-3"]) }), NONE);
    assert_eq!(with(node("eu-1", &["eu-1", "eu-3"])), NONE);
    assert_eq!(with(node("eu-1", &["eu-2", "eu-3", "eu-4"])), NONE);
}

#[test]
fn two_healthy_nodes_demote_two_sick_ones_unless_these_blame_them_alike() {
    let with = |blamed: &[&str]| {
        let sick = ["eu-3", "eu-4"];
        demoted(&[node("eu-1", &sick), node("eu-2", &sick), node("eu-3", blamed), node("eu-4", &["eu-1", "eu-2"])])
    };
    assert_eq!(with(&[]), ["eu-3", "eu-4"]);
    assert_eq!(with(&["eu-1", "eu-2", "eu-4"]), ["eu-3", "eu-4"]);
    assert_eq!(with(&["eu-1", "eu-2"]), NONE);
}

#[test]
fn starved_node_is_a_witness_against_itself() {
    assert_eq!(demoted(&[node("eu-1", &["eu-2"]), node("eu-2", &["eu-1", "eu-2"])]), ["eu-2"]);
    assert_eq!(demoted(&[node("eu-1", &[]), node("eu-2", &["eu-2"])]), NONE);
}

#[test]
fn level_is_the_highest_that_half_of_the_nodes_report() {
    let level = |reported: &[u8]| {
        let mut members: Vec<Member> = (0..7).map(|at| node(&format!("eu-{at}"), &[])).collect();
        for (member, quarters) in members.iter_mut().zip(reported) {
            *member = member.clone().suspecting(&["eu-6"], Level::new(*quarters).unwrap());
        }
        Demotions::new(&members).nodes.values().next().map(|demotion| demotion.level.quarters())
    };
    assert_eq!(level(&[4, 4]), None);
    assert_eq!(level(&[4, 1, 4]), Some(1));
    assert_eq!(level(&[2, 4, 1, 3, 4]), Some(3));
}

#[test]
fn other_regions_testify_for_a_region_of_two() {
    let members = [node("eu-1", &["eu-2"]), node("eu-2", &[]), node("us-1", &["eu-2"]), node("us-2", &[])];
    assert_eq!(demoted(&members), ["eu-2"]);
}

#[test]
fn slow_region_keeps_its_owners() {
    let ap = ["ap-1", "ap-2"];
    let mut members = ap.map(|id| node(id, &[])).to_vec();
    members.extend(["eu-1", "eu-2", "us-1", "us-2"].map(|id| node(id, &ap)));
    assert_eq!(
        Demotions::new(&members),
        Demotions { nodes: BTreeMap::new(), slow_regions: [Region::from("ap")].into() }
    );
}

#[test]
fn gateways_are_judged_by_holders_alone() {
    let mut members = vec![node("eu-1", &["eu-g0"]), node("eu-2", &["eu-g0"])];
    members.extend((0..8).map(|at| gateway(&format!("eu-g{at}"), &[])));
    assert_eq!(demoted(&members), ["eu-g0"]);
}

#[test]
fn order_of_recovering_nodes_ignores_their_levels() {
    for levels in [[3, 3], [2, 3], [2, 2], [1, 2], [1, 1]] {
        let [first, second] = levels.map(|quarters| Level::new(quarters).unwrap());
        let witness = |id| node(id, &[]).suspecting(&["eu-1"], first).suspecting(&["eu-2"], second);
        let eu = ["eu-1", "eu-2", "eu-3"].map(|id| node(id, &[]));
        assert_eq!(demoted(&[eu, ["us-1", "us-2", "us-3"].map(witness)].concat()), ["eu-1"], "{levels:?}");
    }
}

#[test]
fn sick_node_is_demoted_before_a_recovering_one() {
    let with = |level| {
        let witness = |id| node(id, &["eu-2"]).suspecting(&["eu-1"], level);
        let eu = ["eu-1", "eu-2", "eu-3"].map(|id| node(id, &[]));
        demoted(&[eu, ["us-1", "us-2", "us-3"].map(witness)].concat())
    };
    assert_eq!(with(Level::new(3).unwrap()), ["eu-2"]);
    assert_eq!(with(Level::FULL), ["eu-1"]);
}

/// Up to eight nodes in two regions. Suspicions concentrate on the first nodes, so that quorums are common.
fn clusters() -> impl Strategy<Value = Vec<Member>> {
    let id = |at: usize| format!("{}-{at}", if at < 4 { "eu" } else { "us" });
    let suspicions = prop::collection::vec((prop_oneof![3 => 0usize..3, 1 => 0usize..9], 1u8..=4), 0..4);
    let state = (prop::bool::weighted(0.9), prop::bool::weighted(0.8), suspicions);
    prop::collection::vec(state, 1..=8).prop_map(move |states| {
        let mut members = Vec::new();
        for (at, (alive, holds, suspicions)) in states.into_iter().enumerate() {
            let mut member = Member { alive, weight: holds.into(), ..Member::example(&id(at)) };
            for (suspect, quarters) in suspicions {
                member = member.suspecting(&[&id(suspect)], Level::new(quarters).unwrap());
            }
            members.push(member);
        }
        members
    })
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn at_most_half_are_demoted_each_on_two_reports(members in clusters()) {
        let demotions = Demotions::new(&members).nodes;
        for (id, demotion) in &demotions {
            let member = members.iter().find(|member| member.id == *id).unwrap();
            prop_assert!(member.alive);
            let live = || members.iter().filter(|it| it.alive);
            let alike = || live().filter(|it| it.region == member.region && it.weight == member.weight);
            prop_assert!(alike().filter(|it| demotions.contains_key(&it.id)).count() * 2 <= alike().count());
            let reports = live().filter_map(|it| it.suspicions.get(id));
            prop_assert!(reports.filter(|report| report.level >= demotion.level).count() >= 2);
        }
    }

    #[test]
    fn one_observer_changes_nothing(mut members in clusters(), observer in 0usize..8) {
        for (_, member) in members.iter_mut().enumerate().filter(|(at, _)| *at != observer) {
            member.suspicions.clear();
        }
        prop_assert_eq!(Demotions::new(&members), Demotions::default());
    }
}
