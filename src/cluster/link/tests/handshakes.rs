//! Compatibility checks, version negotiation and incarnation fencing.

use tidings_common::identity::{ClusterId, Label, Mode};

use super::*;
use crate::rpc::Hello;

/// Returns the rejection reason from the link's status.
async fn refusal(ours: Hello, theirs: Hello, to: &str) -> String {
    let limits = LinkLimits { rejected_backoff: SECOND / 20, ..LinkLimits::default() };
    let node = |hello| Node::start(LinkConfig { hello, security: Security::Plain, limits: limits.clone() });
    let a = node(ours).await;
    let b = node(theirs).await;
    a.links.set_remote_nodes(&[b.target(to)]);
    let link = a.links.link(&to.into()).unwrap();
    until("the rejection arrives", || a.links.status()[0].refusal.is_some() && b.links.inbound().refused >= 2).await;
    assert_eq!(a.links.status()[0].state, LinkState::Rejected);
    assert!(!link.is_routable());
    a.links.status().remove(0).refusal.unwrap()
}

#[tokio::test]
async fn incompatible_nodes_report_reason() {
    let b = hello("b");
    let assert_rejected = |theirs, to, expected: &'static str| async move {
        let text = refusal(hello("a"), theirs, to).await;
        assert!(text.contains(expected), "{text}");
    };
    assert_rejected(Hello { cluster: "other".into(), ..b.clone() }, "b", "check cluster.name").await;
    assert_rejected(Hello { partitions: 512, ..b.clone() }, "b", "512 and 256 partitions").await;
    assert_rejected(Hello { replicas: 3, ..b.clone() }, "b", "3 and 2 replicas").await;
    assert_rejected(Hello { secret: 2, ..b.clone() }, "b", "different secrets; give both the same file").await;
    for label in [Label { id: ClusterId(2), ..b.label }, Label { mode: Mode::Private, ..b.label }] {
        assert_rejected(Hello { label, ..b.clone() }, "b", "the nodes belong to the").await;
    }
    assert_rejected(Hello { versions: [1, 2], ..b.clone() }, "b", "versions: 1-2 and 4-").await;
    assert_rejected(Hello { incarnation: 2, ..b.clone() }, "b", "has incarnation 2, expected 1").await;
    assert_rejected(b.clone(), "c", "\"b\", expected \"c\"").await;
    assert_rejected(hello("a"), "b", "duplicate node id \"a\"").await;
}

#[tokio::test]
async fn negotiates_highest_common_version() {
    let versions = |mut config: LinkConfig, versions| {
        config.hello.versions = versions;
        config
    };
    let a = Node::start(versions(config("a"), [1, 8])).await;
    let b = Node::start(versions(config("b"), [2, 3])).await;
    let there = up(&a.links, b.target("b")).await;
    let back = up(&b.links, a.target("a")).await;
    assert_eq!((there.version(), back.version()), (3, 3));
    let recorder = Recorder::default();
    there.send(Class::Request, &announces(b"keep"), TEST_TIMEOUT, Box::new(recorder));
    until("the request arrives", || b.echo.kept.lock().len() == 1).await;
}

#[tokio::test]
async fn restarted_node_needs_new_link() {
    let a = Node::start(config("a")).await;
    let b = Node::start(config("b")).await;
    let addr = b.links.local_addr();
    let link = up(&a.links, b.target("b")).await;
    let recorder = Recorder::default();
    link.send(Class::Request, &announces(b"keep"), TEST_TIMEOUT, Box::new(recorder.clone()));
    until("the request arrives", || b.echo.kept.lock().len() == 1).await;
    b.links.stop().await;
    until("the request fails", || recorder.count() == 1).await;
    assert_eq!(*recorder.0.lock(), [Err(LinkError::Broken)]);
    assert!(!link.is_routable());

    // The old link must not connect to the new incarnation.
    let mut again = config("b");
    again.hello.incarnation = 2;
    let clock = Arc::new(SystemClock::start());
    let links = Links::start(addr, again, Arc::new(SystemNet), clock, b.echo.clone()).await.unwrap();
    until("the rejection arrives", || a.links.status()[0].state == LinkState::Rejected).await;
    assert!(!link.is_routable());
    let next = up(&a.links, RemoteNode { incarnation: 2, ..target("b", addr) }).await;
    assert_eq!(
        next.call(Class::Request, &announces(b"x"), TEST_TIMEOUT).await,
        Ok(TrackerReply::Announces(ByteBuf::from("x")))
    );
    assert!(!Arc::ptr_eq(&link, &next) && !link.is_routable());
    links.stop().await;
}

#[tokio::test]
async fn forged_restart_keeps_authenticated_link() {
    let a = Node::start(config("a")).await;
    let b = Node::start(config("b")).await;
    let impostor = Node::start(config("c")).await;
    let link = up(&a.links, b.target("b")).await;
    let forged = RemoteNode { incarnation: 3, ..impostor.target("b") };
    let follow = |to: &RemoteNode| {
        a.links.set_remote_nodes(std::slice::from_ref(to));
        a.links.link(&to.id).unwrap()
    };
    assert!(Arc::ptr_eq(&follow(&forged), &link));
    until("the impostor rejects both connections", || impostor.links.inbound().refused >= 2).await;
    // The authenticated link must also survive a reconnect.
    let _other = raw::Raw::established(b.links.local_addr(), "a", "b").await;
    until("the link reconnects", || a.links.status()[0].request.reconnects > 0 && link.is_routable()).await;
    assert!(Arc::ptr_eq(&follow(&forged), &link));

    let mut again = config("b");
    again.hello.incarnation = 2;
    let again = Node::start(again).await;
    let restarted = RemoteNode { incarnation: 2, ..again.target("b") };
    b.links.stop().await;
    until("the link targets the new incarnation", || *follow(&restarted).target() == restarted).await;
}

#[tokio::test]
async fn copy_does_not_displace_a_running_node() {
    let a = Node::start(config("a")).await;
    let original = Node::start(config("b")).await;
    let to_original = up(&a.links, original.target("b")).await;
    let from_original = up(&original.links, a.target("a")).await;

    let mut copy = config("b");
    copy.hello.incarnation = 2;
    let copy = Node::start(copy).await;
    let gossiped = [RemoteNode { incarnation: 2, ..copy.target("b") }];
    a.links.set_remote_nodes(&gossiped);
    let from_copy = up(&copy.links, a.target("a")).await;
    until("the copy has authenticated", || copy.links.inbound().connections == 3).await;
    from_copy.call(Class::Request, &announces(b"x"), TEST_TIMEOUT).await.unwrap();
    a.links.set_remote_nodes(&gossiped);

    assert!(Arc::ptr_eq(&a.links.link(&"b".into()).unwrap(), &to_original));
    from_original.call(Class::Request, &announces(b"x"), TEST_TIMEOUT).await.unwrap();
    assert_eq!(original.links.status()[0].request.reconnects, 0);
}
