//! Requests and replies.

use super::*;

#[tokio::test]
async fn all_classes_carry_requests() {
    let (a, b, link) = linked().await;
    for class in [Class::Request, Class::Bulk, Class::Deltas] {
        assert_eq!(
            link.call(class, &announces(b"who"), TEST_TIMEOUT).await,
            Ok(TrackerReply::Announces(ByteBuf::from("a")))
        );
        let long = vec![7; 700_000];
        assert_eq!(
            link.call(class, &announces(&long), TEST_TIMEOUT).await,
            Ok(TrackerReply::Announces(ByteBuf::from(long)))
        );
    }
    assert_eq!(link.version(), VERSIONS[1]);
    assert_eq!(b.links.inbound().connections, 3);
    let status = &a.links.status()[0];
    assert_eq!((status.state, status.request.in_flight, status.request.queued_bytes), (LinkState::Up, 0, 0));
    assert!(status.request.bytes_out > 700_000 && status.request.bytes_in > 700_000);
}

#[tokio::test]
async fn delivers_partial_and_reordered_replies() {
    let (_a, b, link) = linked().await;
    let recorder: [Recorder; 3] = Default::default();
    for recorder in &recorder {
        link.send(Class::Request, &announces(b"keep"), TEST_TIMEOUT, Box::new(recorder.clone()));
    }
    until("all requests arrive", || b.echo.kept.lock().len() == 3).await;
    let kept = std::mem::take(&mut *b.echo.kept.lock());
    kept[2].send(&TrackerReply::Counts(vec![]), false);
    kept[1].send(&TrackerReply::Counts(vec![[0; 4]]), true);
    kept[1].send(&TrackerReply::Counts(vec![[0; 4]]), true);
    kept[2].send(&TrackerReply::Counts(vec![[1; 4]]), true);
    kept[2].send(&TrackerReply::Counts(vec![[0; 4]]), false);
    until("the replies arrive", || recorder[2].count() == 2 && recorder[1].count() == 1).await;
    assert_eq!(
        *recorder[2].0.lock(),
        [Ok((TrackerReply::Counts(vec![]), false)), Ok((TrackerReply::Counts(vec![[1; 4]]), true))]
    );
    assert_eq!(*recorder[1].0.lock(), [Ok((TrackerReply::Counts(vec![[0; 4]]), true))]);
    assert_eq!(recorder[0].count(), 0);
    // Dropping the last handle rejects the request.
    drop(kept);
    until("the rejection arrives", || recorder[0].count() == 1).await;
    assert_eq!(*recorder[0].0.lock(), [Err(LinkError::Rejected(RejectReason::Overloaded))]);
    assert_eq!(
        link.call(Class::Request, &announces(b"drop"), TEST_TIMEOUT).await,
        Err(RejectReason::Overloaded.into())
    );
}

#[tokio::test]
async fn links_follow_remote_node_set() {
    let a = Node::start(config("a")).await;
    let b = Node::start(config("b")).await;
    let c = Node::start(config("c")).await;
    let link = up(&a.links, b.target("b")).await;
    a.links.set_remote_nodes(&[a.target("a"), b.target("b"), c.target("c")]);
    assert!(Arc::ptr_eq(&link, &a.links.link(&"b".into()).unwrap()), "existing links are kept");
    assert!(a.links.link(&"a".into()).is_none(), "no link to the local node");
    let recorder = Recorder::default();
    link.send(Class::Request, &announces(b"keep"), TEST_TIMEOUT, Box::new(recorder.clone()));
    a.links.set_remote_nodes(&[c.target("c")]);
    until("the in-flight request fails", || recorder.count() == 1).await;
    assert_eq!(*recorder.0.lock(), [Err(LinkError::Broken)]);
    assert!(!link.is_routable());
    assert_eq!(link.call(Class::Request, &announces(b""), SECOND).await, Err(LinkError::NotConnected));
    assert_eq!(link.call(Class::Bulk, &announces(b""), SECOND).await, Err(LinkError::NotConnected));
    until("the connections are closed", || b.links.inbound().connections == 0).await;
    a.links.stop().await;
    until("the connections are closed", || c.links.inbound().connections == 0).await;
    a.links.set_remote_nodes(&[c.target("c")]);
    assert!(a.links.status().is_empty());
}

/// Sends a new request from within each reply callback, until none remain.
#[derive(Clone)]
struct Resend {
    link: Arc<Link>,
    remaining: usize,
    recorder: Recorder,
}

impl Resend {
    fn send(&self) {
        if let Some(remaining) = self.remaining.checked_sub(1) {
            let next = Box::new(Self { remaining, ..self.clone() });
            self.link.send(Class::Request, &announces(&[2; 900]), TEST_TIMEOUT, next);
        }
    }
}

impl Completion for Resend {
    type Reply = TrackerReply;

    fn reply(&mut self, reply: TrackerReply, last: bool) {
        self.recorder.reply(reply, last);
        self.send();
    }

    fn failed(self: Box<Self>, error: LinkError) {
        Box::new(self.recorder).failed(error);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn completions_can_send_further_requests() {
    const ROUNDS: usize = 8;
    let expected = Ok((TrackerReply::Announces(ByteBuf::from([2; 900])), true));
    for [a, b] in [[config("a"), config("b")], tls::pair()] {
        let a = Node::start(a).await;
        let b = Node::start(b).await;
        let link = up(&a.links, b.target("b")).await;
        for in_flight in [1, 16, 256] {
            let chain = Resend { link: link.clone(), remaining: ROUNDS, recorder: Recorder::default() };
            for _ in 0..in_flight {
                chain.send();
            }
            until("all requests complete", || chain.recorder.count() == in_flight * ROUNDS).await;
            assert!(chain.recorder.0.lock().iter().all(|call| *call == expected));
            assert_eq!(a.links.status()[0].request.in_flight, 0);
        }
    }
}

/// Replies with the name of the thread that serves the request.
struct ThreadName;

impl Service for ThreadName {
    type Request = TrackerRequest;

    fn handle(&self, _: &NodeId, _: TrackerRequest, reply: ReplyTo<TrackerReply>) {
        reply.send(&TrackerReply::Announces(ByteBuf::from(std::thread::current().name().unwrap())), true);
    }
}

#[tokio::test]
async fn connections_move_between_runtimes_without_losing_a_request() {
    let client = testing::start(config("a"), Arc::new(ThreadName)).await;
    let server = testing::start(config("b"), Arc::new(ThreadName)).await;
    let link = up(&client, target("b", server.local_addr())).await;
    let is_served_by = async |class, name: &str| {
        let reply = link.call(class, &announces(b""), TEST_TIMEOUT).await.unwrap();
        reply == TrackerReply::Announces(ByteBuf::from(name))
    };
    let mut runtimes = Vec::new();
    for name in ["first", "second", "third"] {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name(name).enable_all().build().unwrap();
        client.use_runtimes(&[runtime.handle().clone()]);
        server.use_runtimes(&[runtime.handle().clone()]);
        runtimes.push(runtime);
        for class in [Class::Request, Class::Deltas] {
            assert!(is_served_by(class, name).await);
        }
        assert!(!is_served_by(Class::Bulk, name).await);
    }
    assert_eq!(link.status().request.reconnects, 0);
    for runtime in runtimes {
        runtime.shutdown_background();
    }
}
