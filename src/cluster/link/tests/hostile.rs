//! Protocol violations and resource limits, on both sides of a connection.

use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::raw::{Raw, opening, request};
use super::*;

#[tokio::test]
async fn malformed_handshake_closes_connection() {
    let mut config = config("b");
    config.limits.handshake_timeout = SECOND / 2;
    let node = Node::start(config).await;
    let too_long = [&5000u32.to_be_bytes()[..], &[1; 10]].concat();
    let no_hello = [0, 0, 0, 10, 6, 0, 0, 0, 0, 0, 0, 0, 0, 1].to_vec();
    let no_opening = [0, 0, 0, 11, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xc1].to_vec();
    let short = vec![0, 0, 0, 1, 1];
    let http = b"GET / HTTP/1.1\r\n\r\n".to_vec();
    let cut = opening(&hello("a"), "b")[..20].to_vec();
    let bytes = [too_long, no_hello, no_opening, short, http, cut, Vec::new()];
    for bytes in &bytes {
        let mut raw = Raw::connect(node.links.local_addr()).await;
        raw.send(bytes).await;
        raw.closed().await;
    }
    let mut raw = Raw::connect(node.links.local_addr()).await;
    raw.send(&opening(&hello("a"), "b")[..20]).await;
    raw.stream.shutdown().await.unwrap();
    raw.closed().await;
    until("all are counted", || node.links.inbound().refused == bytes.len() as u64 + 1).await;
    assert_eq!(node.links.inbound().connections, 0);
}

#[tokio::test]
async fn limits_pending_handshakes_per_address() {
    let mut config = config("b");
    config.limits.handshake_timeout = 60 * SECOND;
    let node = Node::start(config).await;
    let mut idle = Vec::new();
    for _ in 0..8 {
        idle.push(Raw::connect(node.links.local_addr()).await);
    }
    until("all connections are accepted", || node.links.inbound().connections == 8).await;
    let mut ninth = Raw::connect(node.links.local_addr()).await;
    ninth.closed().await;
    tokio::time::sleep(SECOND).await;
    // After the grace period, a new connection evicts the oldest and completes its handshake.
    let mut next = Raw::connect(node.links.local_addr()).await;
    idle[0].closed().await;
    next.send(&opening(&hello("a"), "b")).await;
    next.frame(|_| ()).await;
    assert_eq!(node.links.inbound().over_limit, 2);
}

#[tokio::test]
async fn idle_handshake_times_out() {
    let mut config = config("b");
    config.limits.handshake_timeout = SECOND / 5;
    let node = Node::start(config).await;
    let mut idle = Raw::connect(node.links.local_addr()).await;
    idle.closed().await;
    until("the connection is closed", || node.links.inbound().connections == 0).await;
}

/// Opens the per-address maximum of idle connections from each of ten addresses.
async fn flood(to: SocketAddr) -> Vec<tokio::net::TcpStream> {
    let mut flood = Vec::new();
    for address in 2..=11 {
        for _ in 0..8 {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 1, address], 0).into()).unwrap();
            flood.push(socket.connect(to).await.unwrap());
        }
    }
    flood
}

#[tokio::test]
async fn handshake_flood_does_not_block_nodes() {
    let mut config = config("b");
    config.limits.handshake_timeout = 60 * SECOND;
    config.limits.max_inbound = 64;
    let node = Node::start(config).await;
    let mut before = Raw::established(node.links.local_addr(), "a", "b").await;
    let _crowd = flood(node.links.local_addr()).await;
    until("excess handshakes are evicted", || {
        let inbound = node.links.inbound();
        inbound.connections == 65 && inbound.over_limit == 10 * 8 - 64
    })
    .await;
    before.send(&request(1, 1, &announces(b"x"))).await;
    before.reply().await.1.unwrap();
    // A newly started node can still connect.
    Raw::established(node.links.local_addr(), "c", "b").await;
}

#[tokio::test]
async fn member_evicts_non_member_at_limit() {
    let mut config = config("b");
    config.limits.max_inbound = 2;
    let node = Node::start(config).await;
    let mut kept = Vec::new();
    for name in ["x", "y"] {
        kept.push(Raw::established(node.links.local_addr(), name, "b").await);
    }
    let mut third = Raw::connect(node.links.local_addr()).await;
    third.send(&opening(&hello("z"), "b")).await;
    let refused = "too many connections from non-members";
    third.frame(|frame| assert_eq!(frame, crate::rpc::Frame::Refuse(refused))).await;
    node.links.set_remote_nodes(&[target("a", ([127, 0, 0, 1], 1).into())]);
    Raw::established(node.links.local_addr(), "a", "b").await;
    until("a non-member is evicted", || node.links.inbound().connections == 2).await;
}

#[tokio::test]
async fn invalid_frame_closes_connection() {
    let node = Node::start(config("b")).await;
    let reply = [0, 0, 0, 11, 5, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0xc0].to_vec();
    let unknown = [0, 0, 0, 10, 9, 0, 0, 0, 0, 0, 0, 0, 0, 1].to_vec();
    let too_long = ((1u32 << 20) + 1).to_be_bytes().to_vec();
    let no_incarnation = [0, 0, 0, 11, 4, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1].to_vec();
    for bytes in [reply, unknown, too_long, no_incarnation, vec![0, 0, 0, 9]] {
        let mut raw = Raw::established(node.links.local_addr(), "a", "b").await;
        raw.send(&bytes).await;
        raw.closed().await;
    }
    until("all are counted", || node.links.inbound().broken == 5).await;
}

#[tokio::test]
async fn rejects_unknown_request_and_wrong_incarnation() {
    let node = Node::start(config("b")).await;
    let mut raw = Raw::established(node.links.local_addr(), "a", "b").await;
    raw.send(&request(7, 2, &announces(b"x"))).await;
    assert_eq!(raw.reply().await, (7, Err(RejectReason::Incarnation)));
    // A request type from a future protocol version.
    let body = rmp_serde::to_vec_named(&std::collections::BTreeMap::from([("Dance", 1)])).unwrap();
    let mut bytes = (19 + body.len() as u32).to_be_bytes().to_vec();
    bytes.extend_from_slice(&[4, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 1, 1]);
    bytes.extend_from_slice(&body);
    raw.send(&bytes).await;
    assert_eq!(raw.reply().await, (8, Err(RejectReason::Malformed)));
    raw.send(&request(9, 1, &announces(b"x"))).await;
    assert_eq!(raw.reply().await, (9, Ok(TrackerReply::Announces(ByteBuf::from("x")))));
}

#[tokio::test]
async fn limits_inbound_requests_in_flight() {
    let mut config = config("b");
    config.limits.max_in_flight = 2;
    let node = Node::start(config).await;
    let mut raw = Raw::established(node.links.local_addr(), "a", "b").await;
    for id in 1..=3 {
        raw.send(&request(id, 1, &announces(b"keep"))).await;
    }
    assert_eq!(raw.reply().await, (3, Err(RejectReason::Overloaded)));
    node.echo.kept.lock().clear();
    assert_eq!(raw.reply().await.1, Err(RejectReason::Overloaded));
    assert_eq!(raw.reply().await.1, Err(RejectReason::Overloaded));
    raw.send(&request(4, 1, &announces(b"x"))).await;
    assert_eq!(raw.reply().await, (4, Ok(TrackerReply::Announces(ByteBuf::from("x")))));
}

#[tokio::test]
async fn disconnects_node_that_stops_reading() {
    let mut config = config("b");
    config.limits.request_queue = 1 << 20;
    let node = Node::start(config).await;
    let mut raw = Raw::established(node.links.local_addr(), "a", "b").await;
    let bytes = request(1, 1, &announces(&[7; 100_000]));
    let mut sent = 0;
    let sending = async {
        while raw.stream.write_all(&bytes).await.is_ok() {
            sent += bytes.len();
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, sending).await.expect("the connection ends");
    until("the disconnect is counted", || node.links.inbound().cut_off == 1).await;
    assert!(sent < 64 << 20, "{sent} bytes were accepted");
}

#[tokio::test]
async fn closes_idle_inbound_connection() {
    let mut config = config("b");
    config.limits.inbound_idle_timeout = SECOND / 10;
    let node = Node::start(config).await;
    Raw::established(node.links.local_addr(), "a", "b").await.closed().await;
    until("the connection is closed", || node.links.inbound().connections == 0).await;
}

#[tokio::test]
async fn new_connection_replaces_old_one() {
    let node = Node::start(config("b")).await;
    let mut old = Raw::established(node.links.local_addr(), "a", "b").await;
    let mut new = Raw::established(node.links.local_addr(), "a", "b").await;
    old.closed().await;
    new.send(&request(1, 1, &announces(b"x"))).await;
    new.reply().await.1.unwrap();
    let earlier = Hello { incarnation: 0, ..hello("a") };
    let mut raw = Raw::connect(node.links.local_addr()).await;
    raw.send(&opening(&earlier, "b")).await;
    raw.frame(|frame| assert_eq!(frame, crate::rpc::Frame::Refuse("a newer incarnation of \"a\" is connected"))).await;
}

#[tokio::test]
async fn client_survives_invalid_server_frames() {
    let mut config = config("a");
    config.limits.rejected_backoff = SECOND / 100;
    let node = Node::start(config).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    node.links.set_remote_nodes(&[target("b", listener.local_addr().unwrap())]);
    let link = node.links.link(&"b".into()).unwrap();
    // Unsolicited and undecodable replies, an unknown frame kind, an oversized frame and a truncated frame.
    let unreadable = [0, 0, 0, 11, 5, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0xc1].to_vec();
    let to_nothing = [0, 0, 0, 11, 5, 1, 9, 9, 9, 9, 9, 9, 9, 9, 0xa0].to_vec();
    let unknown = [0, 0, 0, 10, 77, 0, 0, 0, 0, 0, 0, 0, 0, 1].to_vec();
    for bytes in [[to_nothing, unreadable].concat(), unknown, vec![255; 9], vec![0, 0, 0, 10, 5]] {
        let accept = || Raw::accept(&listener, "b");
        let mut accepted = [accept().await, accept().await, accept().await];
        until("the link is up", || testing::is_up(&link)).await;
        let recorder = Recorder::default();
        link.send(Class::Request, &announces(b"x"), TEST_TIMEOUT, Box::new(recorder.clone()));
        for raw in &mut accepted {
            raw.send(&bytes).await;
        }
        tokio::time::sleep(SECOND / 20).await;
        drop(accepted);
        until("the request fails", || recorder.count() == 1).await;
        assert_eq!(*recorder.0.lock(), [Err(LinkError::Broken)]);
        until("the link is down", || !link.is_connected(Class::Request) && !link.is_connected(Class::Bulk)).await;
    }
}
