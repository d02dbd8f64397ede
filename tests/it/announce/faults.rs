//! Owner panics and overload.

use std::sync::atomic::Ordering::Relaxed;

use tidings_protocol::InfoHash;
use tidings_testkit::node::Node;
use tidings_testkit::udp_client::{ANNOUNCE, Announce, Client, be32, leecher};
use tidings_testkit::wait::wait_until;
use tidings_tracker::partition::OwnerIndex;

use super::settings;

fn swarm(number: u8) -> Announce {
    Announce { info_hash: [number.wrapping_mul(151); 20], ..leecher(1001) }
}

#[test]
fn owner_panic_is_isolated_and_counted() {
    let node = Node::start(settings());
    let client = node.v4();
    let router = node.router();
    let owner_of = |number| router.owners().owner_of_swarm(router.owners().hash(&InfoHash(swarm(number).info_hash)));
    for number in 0..64 {
        client.announce(&swarm(number));
    }

    // Bypasses the panic hook: with RUST_BACKTRACE set, it would block the serving thread while it resolves symbols.
    let visit = router.visit_owner(OwnerIndex(0), |_, _| -> () { std::panic::resume_unwind(Box::new("injected")) });
    assert!(node.runtime.block_on(visit).is_err());

    // The others still have their peers.
    for number in (0..64).filter(|number| owner_of(*number) != OwnerIndex(0)) {
        assert_eq!(client.scrape(&[swarm(number).info_hash]), [[0, 0, 1]], "swarm {number}");
    }
    wait_until("the owner is replaced", || router.owners().restarts.load(Relaxed) > 0);
    assert_eq!(router.owners().restarts.load(Relaxed), 1);
    // The new owner starts empty and serves.
    let lost: Vec<_> = (0..64).filter(|number| owner_of(*number) == OwnerIndex(0)).collect();
    assert!(!lost.is_empty());
    for number in lost {
        assert_eq!(client.announce(&swarm(number)).leechers, 1, "swarm {number}");
    }
}

#[test]
fn trap_37_slow_owner_queue_is_bounded() {
    let mut settings = settings();
    settings.limits.max_in_flight = 16;
    let node = Node::start(settings);
    let router = node.router();
    // The kernel picks the socket by source port, so use enough clients to reach both threads.
    let clients: Vec<Client> = (0..16).map(|_| node.v4()).collect();
    let owners = router.owners();
    let on_first_owner =
        |number: &u8| owners.owner_of_swarm(owners.hash(&InfoHash(swarm(*number).info_hash))) == OwnerIndex(0);
    let swarms: Vec<u8> = (0..64).filter(on_first_owner).take(4).collect();
    let (held, wait) = std::sync::mpsc::channel::<()>();
    let (started, has_started) = std::sync::mpsc::channel();
    let visit = router.clone();
    let busy = node.runtime.spawn(async move {
        let hold = visit.visit_owner(OwnerIndex(0), move |_, _| {
            started.send(()).unwrap();
            wait.recv()
        });
        hold.await
    });
    // Visits and ticks ignore the limit, so neither may arrive once the queue is full.
    has_started.recv().unwrap();
    let mut round = 0;
    wait_until("announces are shed", || {
        round += 1;
        for client in &clients {
            for number in swarms.iter() {
                client.socket.send(&swarm(*number).bytes(client.id, round)).unwrap();
            }
        }
        let in_flight = router.owners().load()[0].status().in_flight.load(Relaxed);
        assert!(in_flight <= 16, "{in_flight} in flight");
        router.owners().shed.load(Relaxed) > 0
    });
    drop(held);
    // The visit may have timed out.
    let _ = node.runtime.block_on(busy);
    // These connects queue behind the backlog, and new sockets get no late replies to it.
    let clients: Vec<Client> = (0..16).map(|_| node.v4()).collect();
    wait_until("the owners are idle", || owners.load().iter().all(|owner| owner.status().in_flight.load(Relaxed) == 0));
    // Shedding is temporary: once the owner resumes, announces succeed.
    for client in &clients {
        let reply = client.request(&swarm(1).bytes(client.id, 1)).unwrap();
        assert_eq!(be32(&reply), ANNOUNCE);
    }
}
