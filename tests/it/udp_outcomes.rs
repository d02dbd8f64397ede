//! Every datagram is counted by its outcome.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::SystemClock;
use tidings_config::Settings;
use tidings_node::server::Node;
use tidings_protocol::udp::{
    Announce, ConnectionId, Options, Response, TransactionId, encode_announce, encode_connect, encode_scrape,
    parse_response,
};
use tidings_protocol::{Event, Family, InfoHash};
use tidings_telemetry::outcome::{Action, Reason};
use tidings_telemetry::trace::Transport;
use tidings_testkit::wait::wait_until;

const TRANSACTION: TransactionId = TransactionId(7);

fn announce(connection_id: ConnectionId, event: Event, port: u16) -> Vec<u8> {
    let announce = Announce {
        connection_id,
        transaction_id: TRANSACTION,
        info_hash: InfoHash([0xab; 20]),
        event,
        left: 1,
        key: 0,
        num_want: -1,
        port,
        options: Options::new(&[]),
    };
    let mut out = Vec::new();
    encode_announce(&mut out, &announce, b"-TR4060-0123456789ab");
    out
}

fn scrape(connection_id: ConnectionId) -> Vec<u8> {
    let mut out = Vec::new();
    encode_scrape(&mut out, connection_id, TRANSACTION, &[[0xab; 20]]);
    out
}

/// Sends a datagram and returns the reply.
fn exchange(socket: &UdpSocket, datagram: &[u8]) -> Vec<u8> {
    socket.send(datagram).unwrap();
    let mut reply = [0; 2048];
    let length = socket.recv(&mut reply).expect("request timed out");
    reply[..length].to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_each_datagram_once() {
    let mut settings = Settings::default();
    settings.announce.udp_listen = vec!["127.0.0.1:0".parse().unwrap()];
    settings.announce.http_listen.clear();
    settings.announce.threads = 1;
    settings.admin.listen = None;
    let node = Node::start(settings, Arc::new(SystemClock::start()), None).await.unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(node.addrs().udp[0]).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();

    let mut connect = Vec::new();
    encode_connect(&mut connect, TRANSACTION);
    let reply = exchange(&socket, &connect);
    let Ok(Response::Connect { connection_id, .. }) = parse_response(&reply, Family::V4) else { panic!("{reply:?}") };
    let reply = |datagram: &[u8]| exchange(&socket, datagram);
    let action = |reply: &[u8]| reply[3];
    assert_eq!(action(&reply(&announce(connection_id, Event::Started, 6881))), 1);
    let stopped = reply(&announce(connection_id, Event::Stopped, 0));
    assert_eq!((action(&stopped), stopped.len()), (1, 20), "stopped with port 0 returns no peers");
    assert_eq!(stopped[12..20], [0, 0, 0, 1, 0, 0, 0, 0], "other peers are unaffected");
    assert_eq!(action(&reply(&scrape(connection_id))), 2);
    assert_eq!(action(&reply(&announce(connection_id, Event::None, 1)[..90])), 3, "truncated");
    assert_eq!(action(&reply(&scrape(ConnectionId(1)))), 3, "invalid connection id");
    // Both are dropped, so the next reply is the connect reply.
    socket.send(b"not BitTorrent").unwrap();
    socket.send(&[0; 4000]).unwrap();
    assert_eq!(action(&reply(&connect)), 0);

    let counted = |family| {
        let all = Action::ALL.into_iter().flat_map(|action| Reason::ALL.map(|reason| (action, reason)));
        let count = |(action, reason)| {
            (action, reason, node.context().outcomes.requests(Transport::Udp, family, action, reason))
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
    node.stop().await;
}
