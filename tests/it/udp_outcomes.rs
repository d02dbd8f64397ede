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
use tidings_tracker::frontend::udp::UdpOutcome;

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
    assert_eq!(action(&reply(&announce(connection_id, Event::None, 0))), 3, "port 0");
    assert_eq!(action(&reply(&scrape(ConnectionId(1)))), 3, "invalid connection id");
    // Both are dropped, so the next reply is the connect reply.
    socket.send(b"not BitTorrent").unwrap();
    socket.send(&[0; 4000]).unwrap();
    assert_eq!(action(&reply(&connect)), 0);

    let count = |outcome| node.context().udp.metrics[Family::V4 as usize].get(outcome);
    for (outcome, expected) in [
        (UdpOutcome::Connect, 2),
        (UdpOutcome::Announce, 2),
        (UdpOutcome::Scrape, 1),
        (UdpOutcome::Malformed, 2),
        (UdpOutcome::BadConnectionId, 1),
        (UdpOutcome::Unanswerable, 1),
        (UdpOutcome::Forbidden, 0),
        (UdpOutcome::Shed, 0),
    ] {
        assert_eq!(count(outcome), expected, "{outcome:?}");
    }
    assert!(
        UdpOutcome::ALL.iter().all(|(outcome, ..)| node.context().udp.metrics[Family::V6 as usize].get(*outcome) == 0)
    );
    node.stop().await;
}
