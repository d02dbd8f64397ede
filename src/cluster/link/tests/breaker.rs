//! Timeouts, the circuit breaker and backpressure.

use std::pin::pin;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::raw::Raw;
use super::*;
use crate::link::client_side::{Channel, ClientSide, ConnectedGuard};
use crate::link::connection::{CloseReason, Connection, ReadBuffer};
use crate::rpc::{self, Frame};

/// Links a node to an unresponsive remote node. Also returns the remote ends of the request and other connections.
async fn unresponsive(mut config: LinkConfig) -> (Node, Arc<Link>, Raw, [Raw; 2]) {
    // The only samples are handshakes, which are slow on a busy machine.
    config.limits.distant_round_trip = TEST_TIMEOUT;
    let node = Node::start(config).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    node.links.set_remote_nodes(&[target("b", listener.local_addr().unwrap())]);
    let link = node.links.link(&"b".into()).unwrap();
    let accept = || Raw::accept(&listener, "b");
    let mut accepted = [accept().await, accept().await, accept().await];
    accepted.sort_by_key(|raw| raw.class != Class::Request);
    let [request, others @ ..] = accepted;
    until("the link is up", || testing::is_up(&link)).await;
    (node, link, request, others)
}

/// Returns a configuration in which a timeout opens the breaker after a second of silence.
fn silent_after_a_second() -> LinkConfig {
    let mut config = config("a");
    config.limits.ping_timeout = 2 * SECOND;
    config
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
    rpc::write_reply(&mut bytes, id, true, &TrackerReply::Counts(vec![[0; 4]]), 4096).unwrap();
    raw.send(&bytes).await;
}

async fn pong(raw: &mut Raw, id: u64) {
    let mut bytes = Vec::new();
    rpc::write_pong(&mut bytes, id);
    raw.send(&bytes).await;
}

/// Answers pings until the breaker is closed.
async fn close_breaker(raw: &mut Raw, link: &Link) {
    while !link.is_routable() {
        let ping = raw.frame(|frame| if let Frame::Ping(id) = frame { Some(id) } else { None }).await;
        if let Some(id) = ping {
            pong(raw, id).await;
        }
    }
}

#[tokio::test]
async fn timeout_of_a_silent_node_fails_all_pending_requests() {
    let (node, link, mut request, _bulk) = unresponsive(silent_after_a_second()).await;
    let bulk = Recorder::default();
    link.send(Class::Bulk, &announces(b"x"), TEST_TIMEOUT, Box::new(bulk.clone()));
    let start = Instant::now();
    let recorder: Vec<Recorder> = (0..100).map(|_| Recorder::default()).collect();
    for (at, recorder) in recorder.iter().enumerate() {
        let deadline = if at == 0 { SECOND * 3 / 2 } else { TEST_TIMEOUT };
        link.send(Class::Request, &announces(b"x"), deadline, Box::new(recorder.clone()));
    }
    assert_eq!(node.links.status()[0].request.in_flight, 100);
    // Only the first request can reach its own timeout within this wait.
    until("all have failed", || recorder.iter().all(|recorder| recorder.count() == 1)).await;
    assert!(start.elapsed() >= SECOND * 3 / 2, "{:?}", start.elapsed());
    assert!(recorder.iter().all(|recorder| *recorder.0.lock() == [Err(LinkError::Timeout)]));
    assert!(!link.is_routable() && link.is_connected(Class::Request));
    let status = &node.links.status()[0];
    assert_eq!((status.state, status.request.timeouts, status.breaker_opened), (LinkState::BreakerOpen, 100, 1));
    assert_eq!(link.call(Class::Request, &announces(b"x"), SECOND).await, Err(LinkError::NotConnected));
    assert_eq!(bulk.count(), 0, "bulk requests are unaffected");

    // A pong closes the breaker, and late replies are ignored.
    close_breaker(&mut request, &link).await;
    assert_eq!(node.links.status()[0].state, LinkState::Up);
    let after = Recorder::default();
    link.send(Class::Request, &announces(b"y"), TEST_TIMEOUT, Box::new(after.clone()));
    let id = first_request(&mut request).await;
    answer(&mut request, 0).await;
    answer(&mut request, id).await;
    until("the reply arrives", || after.count() == 1).await;
    assert_eq!(*after.0.lock(), [Ok((TrackerReply::Counts(vec![[0; 4]]), true))]);
}

#[tokio::test]
async fn timeout_leaves_breaker_closed_while_pings_are_answered() {
    let a = Node::start(silent_after_a_second()).await;
    let b = Node::start(config("b")).await;
    let link = up(&a.links, b.target("b")).await;
    assert_eq!(link.call(Class::Request, &announces(b"keep"), SECOND * 3 / 2).await, Err(LinkError::Timeout));
    assert!(link.is_routable());
    assert_eq!(a.links.status()[0].breaker_opened, 0);
}

#[tokio::test]
async fn stale_pong_leaves_breaker_open() {
    let (_node, link, mut request, _bulk) = unresponsive(silent_after_a_second()).await;
    link.send(Class::Request, &announces(b"x"), SECOND * 3 / 2, Box::new(Recorder::default()));
    until("the breaker opens", || !link.is_routable()).await;
    pong(&mut request, 0).await;
    pong(&mut request, u64::MAX).await;
    tokio::time::sleep(SECOND / 10).await;
    assert!(!link.is_routable());
    close_breaker(&mut request, &link).await;
}

#[tokio::test]
async fn unanswered_pings_open_breaker_then_disconnect() {
    let mut config = config("a");
    (config.limits.ping_timeout, config.limits.idle_timeout) = (SECOND / 2, 4 * SECOND);
    let (node, link, mut request, _bulk) = unresponsive(config).await;
    let start = Instant::now();
    // Restarts the idle timer.
    pong(&mut request, 0).await;
    let recorder = Recorder::default();
    link.send(Class::Request, &announces(b"x"), TEST_TIMEOUT, Box::new(recorder.clone()));
    until("the request fails", || recorder.count() == 1).await;
    // The request's own timeout is far off, and a disconnect would yield `Broken`.
    assert_eq!(*recorder.0.lock(), [Err(LinkError::Timeout)]);
    assert_eq!(node.links.status()[0].breaker_opened, 1);
    until("the connection is closed", || !link.is_connected(Class::Request)).await;
    assert!(start.elapsed() > 3 * SECOND, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn slow_reply_defers_idle_timeout() {
    let channel = Channel::new(Class::Bulk, 0, &LinkLimits::default(), Arc::new(path::Path::new(SECOND)));
    let _connected = ConnectedGuard::new(&channel);
    let (near, mut far) = tokio::io::duplex(1 << 20);
    let connection = Connection {
        stream: Box::new(near),
        input: ReadBuffer::default(),
        limit: channel.frame,
        outgoing: &channel.outgoing,
        traffic: &channel.traffic,
        role: ClientSide::new(&channel, &channel),
    };
    let mut ended = pin!(connection.run());
    let mut reply = Vec::new();
    rpc::write_reply(&mut reply, 0, true, &TrackerReply::Announces(ByteBuf::from(vec![1; 40_000])), 1 << 20).unwrap();
    let slowly = async {
        for chunk in reply.chunks(1000) {
            tokio::time::sleep(SECOND / 10).await;
            far.write_all(chunk).await.unwrap();
        }
    };
    tokio::select! {
        end = &mut ended => panic!("{end}"),
        () = slowly => {}
    }
    let quiet = Instant::now();
    assert!(matches!(ended.await, CloseReason::IdleTimeout));
    assert!(quiet.elapsed() >= 3 * SECOND && quiet.elapsed() < 4 * SECOND, "{:?}", quiet.elapsed());
}

#[tokio::test]
async fn rejects_requests_over_limits() {
    let mut small = config("a");
    small.limits.max_in_flight = 3;
    small.limits.request_queue = 1000;
    let a = Node::start(small).await;
    let b = Node::start(config("b")).await;
    let link = up(&a.links, b.target("b")).await;
    let recorder: Vec<Recorder> = (0..5).map(|_| Recorder::default()).collect();
    for recorder in &recorder[..4] {
        link.send(Class::Request, &announces(b"keep"), TEST_TIMEOUT, Box::new(recorder.clone()));
    }
    assert_eq!(*recorder[3].0.lock(), [Err(LinkError::Overloaded)]);
    until("the requests arrive", || b.echo.kept.lock().len() == 3).await;
    b.echo.kept.lock().clear();
    until("the replies arrive", || recorder[..3].iter().all(|recorder| recorder.count() == 1)).await;
    // The connection's task cannot run between these sends, so the second finds the queue full.
    link.send(Class::Request, &announces(&[1; 5000]), TEST_TIMEOUT, Box::new(recorder[3].clone()));
    link.send(Class::Request, &announces(b"x"), TEST_TIMEOUT, Box::new(recorder[4].clone()));
    assert_eq!(*recorder[4].0.lock(), [Err(LinkError::Overloaded)]);
    until("the first is answered", || recorder[3].count() == 2).await;
    let long = vec![1; 2 << 20];
    assert_eq!(link.call(Class::Request, &announces(&long), TEST_TIMEOUT).await, Err(RejectReason::Malformed.into()));
    assert_eq!(
        link.call(Class::Bulk, &announces(&long), TEST_TIMEOUT).await,
        Ok(TrackerReply::Announces(ByteBuf::from(long)))
    );
    assert_eq!(a.links.status()[0].request.rejected, 3);
}
