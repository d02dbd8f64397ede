//! Every datagram is counted by its outcome.

use tidings_protocol::Family;
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::Transport;
use tidings_testkit::node::{Node, local_settings};
use tidings_testkit::udp_client::{
    Announce, CONNECT, CONNECT_MAGIC, HASH, SCRAPE, STARTED, STOPPED, be32, head, leecher,
};
use tidings_testkit::wait::wait_until;

#[test]
fn counts_each_datagram_once() {
    let mut settings = local_settings(1);
    settings.admin.listen = None;
    let node = Node::start(settings);
    let client = node.v4();
    let announce = |event, port| Announce { event, ..leecher(port) }.bytes(client.id, 7);
    let scrape = |id| [&head(id, SCRAPE, 7)[..], &HASH].concat();
    let reply = |datagram: &[u8]| client.request(datagram).expect("request timed out");
    let action = |reply: &[u8]| reply[3];
    assert_eq!(action(&reply(&announce(STARTED, 6881))), 1);
    let stopped = reply(&announce(STOPPED, 0));
    assert_eq!((action(&stopped), stopped.len()), (1, 20), "stopped with port 0 returns no peers");
    assert_eq!(stopped[12..20], [0, 0, 0, 1, 0, 0, 0, 0], "other peers are unaffected");
    assert_eq!(action(&reply(&scrape(client.id))), 2);
    assert_eq!(action(&reply(&announce(0, 1)[..90])), 3, "truncated");
    assert_eq!(action(&reply(&scrape(1))), 3, "invalid connection id");
    // Both are dropped, so the next reply is the connect reply.
    client.socket.send(b"not BitTorrent").unwrap();
    client.socket.send(&[0; 4000]).unwrap();
    client.socket.send(&head(CONNECT_MAGIC, CONNECT, 7)).unwrap();
    let mut next = [0xff; 16];
    client.socket.recv(&mut next).unwrap();
    assert_eq!(action(&next), 0);

    let counted = |family| {
        let all = Action::ALL.into_iter().flat_map(|action| Reason::ALL.map(|reason| (action, reason)));
        let count = |(action, reason)| {
            (action, reason, node.member().outcomes.requests(Transport::Udp, family, action, reason))
        };
        all.map(count).filter(|(.., count)| *count > 0).collect::<Vec<_>>()
    };
    // A request is counted after its reply is written.
    wait_until("all are counted", || counted(Family::V4).iter().map(|(.., count)| count).sum::<u64>() >= 9);
    let expected = [
        (Action::Connect, Reason::Served, 2),
        (Action::Announce, Reason::Served, 2),
        (Action::Announce, Reason::BadParameter, 1),
        (Action::Scrape, Reason::Served, 1),
        (Action::Scrape, Reason::ForeignConnectionId, 1),
        (Action::Other, Reason::Malformed, 1),
        (Action::Other, Reason::Discarded, 1),
    ];
    assert_eq!(counted(Family::V4), expected);
    assert_eq!(counted(Family::V6), []);
}

/// lftp 4.9.2 repeats a refused announce as soon as the error arrives.
#[test]
fn trap_42_copies_of_a_refused_request_get_one_error() {
    let node = Node::start(local_settings(1));
    let client = node.v4();
    let expired_id = 1;
    let first = leecher(6881);
    let others = [Announce { event: STOPPED, ..first }, Announce { info_hash: [9; 20], ..first }];
    // lftp 4.9.2 begins a new transaction for each copy.
    for (transaction, announce) in (0..).zip([first; 20].iter().chain(&others)) {
        client.socket.send(&announce.bytes(expired_id, transaction)).unwrap();
    }
    let mut reply = [0; 128];
    let mut next_transaction = || {
        client.socket.recv(&mut reply).unwrap();
        be32(&reply[4..])
    };
    assert_eq!([next_transaction(), next_transaction(), next_transaction()], [0, 20, 21]);
    std::thread::sleep(std::time::Duration::from_millis(1100));
    client.socket.send(&first.bytes(expired_id, 22)).unwrap();
    assert_eq!(next_transaction(), 22);
}
