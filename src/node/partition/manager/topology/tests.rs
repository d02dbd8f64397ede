use super::*;
use crate::partition::manager::testing::{View, links, member, newcomer, until};
use tidings_cluster::gossip::clocks::SealHeader;
use tidings_common::clock::Now;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[tokio::test]
async fn a_node_that_gossip_has_forgotten_stays_while_its_link_works() {
    let mut view = View::new(["eu-1", "eu-2", "eu-3"].map(member)).await;
    view.refresh(secs(1));
    view.connect().await;
    view.refresh(secs(2));
    let alive = |view: &View, id: &str| view.topology.members().get(&id.into()).map(|member| member.alive);

    view.members.0.truncate(1);
    view.refresh(secs(1000));
    assert_eq!(["eu-2", "eu-3"].map(|id| alive(&view, id)), [Some(true); 2]);

    // Its clock is two minutes behind.
    let sealed = SealHeader { session: 1, counter: 1, wall: 1, node: "eu-2".into(), established: true };
    view.gossip.clocks.measure(&sealed, Now { uptime: secs(1001), wall_millis: 120_001 });
    view.refresh(secs(1001));
    assert_eq!(["eu-2", "eu-3"].map(|id| alive(&view, id)), [None, Some(true)], "a refused node does not stay");

    // The link may come back: gossip would not.
    let link = view.topology.peers().next().unwrap().link.clone();
    view.others[1].stop().await;
    until(|| !link.is_routable()).await;
    view.refresh(secs(1002));
    view.refresh(secs(1061));
    assert_eq!(alive(&view, "eu-3"), Some(false));
    view.refresh(secs(1062));
    assert_eq!(alive(&view, "eu-3"), None);
}

#[tokio::test]
async fn nodes_that_hold_partitions_are_apart_until_some_time_after_a_cut() {
    let mut view = View::new([member("eu-1"), member("eu-2"), newcomer("eu-3")]).await;
    view.refresh(secs(1));
    let apart = |view: &View, at| ["eu-2", "eu-3"].map(|id| view.topology.is_apart(&id.into(), secs(at)));
    assert_eq!(apart(&view, 1), [true; 2], "they do not reach each other yet");

    view.connect().await;
    let reconnected = view.refresh(secs(100)).reconnected;
    assert_eq!(reconnected, [NodeId::from("eu-2")]);
    assert_eq!(apart(&view, 129), [true, false]);
    assert_eq!(apart(&view, 130), [false; 2]);
}

#[tokio::test]
async fn a_restart_counts_once_the_new_start_has_proven_itself() {
    let mut view = View::new(["eu-1", "eu-2"].map(member)).await;
    view.refresh(secs(1));
    view.connect().await;
    view.refresh(secs(2));
    let before = view.members.0[1].clone();

    // Nothing listens there.
    view.members.0[1] = Member { incarnation: 3, ..newcomer("eu-2") };
    assert!(view.refresh(secs(3)).routes.is_none(), "an invented restart changes nothing");
    assert_eq!(view.topology.members().get(&before.id), Some(&before));

    // The old connection has yet to end, as after the loss of a machine.
    let again = links("eu-2", 2).await;
    let after = Member { incarnation: 2, link: again.local_addr(), ..newcomer("eu-2") };
    view.members.0[1] = after.clone();
    let restarted = tokio::time::timeout(secs(60), async {
        while view.refresh(secs(4)).routes.is_none() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    restarted.await.unwrap();
    assert_eq!(view.topology.members().get(&after.id), Some(&after));
}

#[tokio::test]
async fn only_members_that_were_linked_once_are_proven() {
    let mut view = View::new(["eu-1", "eu-2"].map(member)).await;
    view.members.0.push(member("us-1"));
    view.refresh(secs(1));
    let link = view.topology.peers().next().unwrap().link.clone();
    until(|| link.is_routable()).await;
    let proven = |view: &View| -> Vec<(String, bool)> {
        view.topology.proven_members().0.iter().map(|member| (member.id.to_string(), member.alive)).collect()
    };
    let both = |alive| [("eu-1".to_owned(), true), ("eu-2".to_owned(), alive)];

    // Gossip no longer arrives, but the link works.
    view.members.0[1].alive = false;
    view.refresh(secs(2));
    assert_eq!(proven(&view), both(true));
    view.others[0].stop().await;
    until(|| !link.is_routable()).await;
    view.refresh(secs(3));
    assert_eq!(proven(&view), both(false));
}
