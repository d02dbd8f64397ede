//! Peers that stop answering.

use std::pin::pin;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::raw::Raw;
use super::*;
use crate::link::channel::{Channel, ConnectedGuard};
use crate::link::client_side::ClientSide;
use crate::link::connection::{Connection, End, Input};
use crate::rpc::{self, Frame};

/// A node with a link to a peer that does nothing by itself, and the peer's ends of both connections: requests, then bulk.
async fn stopped(config: LinkConfig) -> (Node, Arc<Link>, Raw, Raw) {
    let node = Node::start(config).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    node.links.set_peers(&[target("b", listener.local_addr().unwrap())]);
    let link = node.links.link(&"b".into()).unwrap();
    let (one, other) = tokio::join!(Raw::accept(&listener, "b"), Raw::accept(&listener, "b"));
    until("it is up", || link.is_routable() && link.is_connected(Class::Bulk)).await;
    // The connection on which a request arrives is the one for requests.
    let recorder = Recorder::default();
    link.send(Class::Request, &announces(b"first"), LONG, Box::new(recorder.clone()));
    let (mut request, bulk) = {
        let (mut one, mut other) = (one, other);
        let first = tokio::select! {
            first = first_request(&mut one) => (true, first),
            first = first_request(&mut other) => (false, first),
        };
        let (mut request, bulk) = if first.0 { (one, other) } else { (other, one) };
        answer(&mut request, first.1).await;
        (request, bulk)
    };
    until("it is answered", || recorder.count() == 1).await;
    wake(&mut request, &link).await;
    (node, link, request, bulk)
}

async fn first_request(raw: &mut Raw) -> u64 {
    loop {
        let id = raw.frame(|frame| if let Frame::Request { id, .. } = frame { Some(id) } else { None }).await;
        if let Some(id) = id {
            return id;
        }
    }
}

async fn answer(raw: &mut Raw, id: u64) {
    let mut bytes = Vec::new();
    rpc::write_reply(&mut bytes, id, true, &Reply::Done, 4096).unwrap();
    raw.send(&bytes).await;
}

async fn pong(raw: &mut Raw, id: u64) {
    let mut bytes = Vec::new();
    rpc::write_pong(&mut bytes, id);
    raw.send(&bytes).await;
}

/// Answers pings until the breaker is closed.
async fn wake(raw: &mut Raw, link: &Link) {
    while !link.is_routable() {
        let ping = raw.frame(|frame| if let Frame::Ping(id) = frame { Some(id) } else { None }).await;
        if let Some(id) = ping {
            pong(raw, id).await;
        }
    }
}

#[tokio::test]
async fn a_stopped_peer_costs_one_deadline_in_all() {
    let (node, link, mut request, _bulk) = stopped(config("a")).await;
    let bulk = Recorder::default();
    link.send(Class::Bulk, &announces(b"x"), LONG, Box::new(bulk.clone()));
    let start = Instant::now();
    let recorder: Vec<Recorder> = (0..100).map(|_| Recorder::default()).collect();
    for (at, recorder) in recorder.iter().enumerate() {
        let deadline = if at == 0 { SECOND / 5 } else { LONG };
        link.send(Class::Request, &announces(b"x"), deadline, Box::new(recorder.clone()));
    }
    assert_eq!(node.links.status()[0].request.in_flight, 100);
    // Long before the deadlines of all but the first.
    until("all have failed", || recorder.iter().all(|recorder| recorder.count() == 1)).await;
    assert!(start.elapsed() >= SECOND / 5, "{:?}", start.elapsed());
    assert!(recorder.iter().all(|recorder| *recorder.0.lock() == [Err(LinkError::Timeout)]));
    assert!(!link.is_routable() && link.is_connected(Class::Request));
    let status = &node.links.status()[0];
    assert_eq!((status.state, status.request.timeouts, status.breaker_opened), (LinkState::Open, 100, 1));
    assert_eq!(link.call(Class::Request, &announces(b"x"), SECOND).await, Err(LinkError::NotConnected));
    assert_eq!(bulk.count(), 0, "the other class goes on");

    // It wakes up: replies that come too late do no harm, and the ping's answer closes the breaker.
    wake(&mut request, &link).await;
    assert_eq!(node.links.status()[0].state, LinkState::Up);
    let after = Recorder::default();
    link.send(Class::Request, &announces(b"y"), LONG, Box::new(after.clone()));
    let id = first_request(&mut request).await;
    answer(&mut request, 0).await;
    answer(&mut request, id).await;
    until("it is answered", || after.count() == 1).await;
    assert_eq!(*after.0.lock(), [Ok((Reply::Done, true))]);
}

#[tokio::test]
async fn a_pong_to_an_earlier_ping_leaves_the_breaker_open() {
    let (_node, link, mut request, _bulk) = stopped(config("a")).await;
    link.send(Class::Request, &announces(b"x"), SECOND / 100, Box::new(Recorder::default()));
    until("it is open", || !link.is_routable()).await;
    pong(&mut request, 0).await;
    pong(&mut request, u64::MAX).await;
    tokio::time::sleep(SECOND / 10).await;
    assert!(!link.is_routable());
    wake(&mut request, &link).await;
}

#[tokio::test]
async fn an_overdue_ping_opens_the_breaker_and_silence_closes_the_connection() {
    let mut config = config("a");
    (config.limits.ping_overdue, config.limits.silence) = (SECOND / 2, 4 * SECOND);
    let (node, link, mut request, _bulk) = stopped(config).await;
    // On a busy machine it may have been open before.
    let opened = node.links.status()[0].breaker_opened;
    let start = Instant::now();
    // The last sign of life.
    pong(&mut request, 0).await;
    let recorder = Recorder::default();
    link.send(Class::Request, &announces(b"x"), LONG, Box::new(recorder.clone()));
    until("it failed", || recorder.count() == 1).await;
    // Neither its own deadline nor the end of the connection, which would be another error.
    assert_eq!(*recorder.0.lock(), [Err(LinkError::Timeout)]);
    assert_eq!(node.links.status()[0].breaker_opened, opened + 1);
    until("the connection is closed", || !link.is_connected(Class::Request)).await;
    assert!(start.elapsed() > 3 * SECOND, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_not_silent_while_a_long_reply_arrives_before_the_pongs() {
    let channel = Channel::new(Class::Bulk, &LinkLimits::default());
    let _connected = ConnectedGuard::new(&channel);
    let (near, mut far) = tokio::io::duplex(1 << 20);
    let connection = Connection {
        stream: Box::new(near),
        input: Input::default(),
        limit: channel.frame,
        outgoing: &channel.outgoing,
        traffic: &channel.traffic,
        role: ClientSide::new(&channel, false),
    };
    let mut ended = pin!(connection.run());
    let mut reply = Vec::new();
    rpc::write_reply(&mut reply, 0, true, &Reply::Announces(ByteBuf::from(vec![1; 40_000])), 1 << 20).unwrap();
    let slowly = async {
        for piece in reply.chunks(1000) {
            tokio::time::sleep(SECOND / 10).await;
            far.write_all(piece).await.unwrap();
        }
    };
    tokio::select! {
        end = &mut ended => panic!("{end}"),
        () = slowly => {}
    }
    let quiet = Instant::now();
    assert!(matches!(ended.await, End::Silent));
    assert!(quiet.elapsed() >= 3 * SECOND && quiet.elapsed() < 4 * SECOND, "{:?}", quiet.elapsed());
}

#[tokio::test]
async fn what_is_too_much_is_not_taken() {
    let mut small = config("a");
    small.limits.outstanding = 3;
    small.limits.request_queue = 1000;
    let (a, b) = (Node::start(small).await, Node::start(config("b")).await);
    let link = up(&a.links, b.target("b")).await;
    let recorder: Vec<Recorder> = (0..5).map(|_| Recorder::default()).collect();
    for recorder in &recorder[..4] {
        link.send(Class::Request, &announces(b"keep"), LONG, Box::new(recorder.clone()));
    }
    assert_eq!(*recorder[3].0.lock(), [Err(LinkError::Overloaded)]);
    until("they have come", || b.echo.kept.lock().len() == 3).await;
    b.echo.kept.lock().clear();
    until("they are answered", || recorder[..3].iter().all(|recorder| recorder.count() == 1)).await;
    // As long as nothing is written, the second one finds the queue full.
    link.send(Class::Request, &announces(&[1; 5000]), LONG, Box::new(recorder[3].clone()));
    link.send(Class::Request, &announces(b"x"), LONG, Box::new(recorder[4].clone()));
    assert_eq!(*recorder[4].0.lock(), [Err(LinkError::Overloaded)]);
    until("the first is answered", || recorder[3].count() == 2).await;
    let long = vec![1; 2 << 20];
    assert_eq!(link.call(Class::Request, &announces(&long), LONG).await, Err(Refusal::Malformed.into()));
    assert_eq!(link.call(Class::Bulk, &announces(&long), LONG).await, Ok(Reply::Announces(ByteBuf::from(long))));
    assert_eq!(a.links.status()[0].request.not_taken, 3);
}
