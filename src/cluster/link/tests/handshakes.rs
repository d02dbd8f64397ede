//! Nodes that do not fit together, and those that do.

use super::*;
use crate::rpc::Hello;

/// Why a node gets no link to another one, according to its status.
async fn refusal(ours: Hello, theirs: Hello, to: &str) -> String {
    let limits = LinkLimits { retry_refused: SECOND / 20, ..LinkLimits::default() };
    let node = |hello| Node::start(LinkConfig { hello, security: Security::Plain, limits: limits.clone() });
    let (a, b) = (node(ours).await, node(theirs).await);
    a.links.set_peers(&[b.target(to)]);
    let link = a.links.link(&to.into()).unwrap();
    until("it is refused", || a.links.status()[0].refusal.is_some() && b.links.inbound().refused >= 2).await;
    assert_eq!(a.links.status()[0].state, LinkState::Refused);
    assert!(!link.is_routable());
    a.links.status().remove(0).refusal.unwrap()
}

#[tokio::test]
async fn nodes_that_do_not_fit_say_why() {
    let b = hello("b");
    let says = |theirs, to, sentence: &'static str| async move {
        let text = refusal(hello("a"), theirs, to).await;
        assert!(text.contains(sentence), "{text}");
    };
    says(Hello { cluster: "other".into(), ..b.clone() }, "b", "check cluster.name").await;
    says(Hello { partitions: 512, ..b.clone() }, "b", "512 and 256 partitions").await;
    says(Hello { replicas: 3, ..b.clone() }, "b", "3 and 2 replicas").await;
    says(Hello { peer_ttl: 60, ..b.clone() }, "b", "for 60 s and for 2400 s").await;
    says(Hello { secret: 2, ..b.clone() }, "b", "different secrets; give both the same file").await;
    says(Hello { versions: [2, 3], ..b.clone() }, "b", "2-3 and 1-1; update the older node").await;
    says(Hello { incarnation: 2, ..b.clone() }, "b", "of incarnation 2, not 1").await;
    says(b.clone(), "c", "\"b\", not \"c\"").await;
    says(hello("a"), "b", "two nodes are called \"a\"").await;
}

#[tokio::test]
async fn a_newer_node_speaks_the_older_version() {
    let versions = |mut config: LinkConfig, versions| {
        config.hello.versions = versions;
        config
    };
    let a = Node::start(versions(config("a"), [1, 7])).await;
    let b = Node::start(versions(config("b"), [2, 3])).await;
    let (there, back) = (up(&a.links, b.target("b")).await, up(&b.links, a.target("a")).await);
    assert_eq!((there.version(), back.version()), (3, 3));
    let recorder = Recorder::default();
    there.send(Class::Request, &announces(b"keep"), LONG, Box::new(recorder));
    until("it has come", || b.echo.kept.lock().len() == 1).await;
    assert_eq!(b.echo.kept.lock()[0].version(), 3);
}

#[tokio::test]
async fn a_link_comes_up_once_the_other_node_does() {
    let a = Node::start(config("a")).await;
    let b = Node::start(config("b")).await;
    let addr = b.links.local_addr();
    let link = up(&a.links, b.target("b")).await;
    let recorder = Recorder::default();
    link.send(Class::Request, &announces(b"keep"), LONG, Box::new(recorder.clone()));
    until("it has come", || b.echo.kept.lock().len() == 1).await;
    b.links.stop().await;
    until("it failed at once", || recorder.count() == 1).await;
    assert_eq!(*recorder.0.lock(), [Err(LinkError::Broken)]);
    assert!(!link.is_routable());

    // The next start is another incarnation: the old link stays away from it.
    let mut again = config("b");
    again.hello.incarnation = 2;
    let clock = Arc::new(SystemClock::start());
    let links = Links::start(addr, again, Arc::new(SystemNet), clock, b.echo.clone()).await.unwrap();
    until("it is refused", || a.links.status()[0].state == LinkState::Refused).await;
    assert!(!link.is_routable());
    let next = up(&a.links, PeerTarget { incarnation: 2, ..target("b", addr) }).await;
    assert_eq!(next.call(Class::Request, &announces(b"x"), LONG).await, Ok(Reply::Announces(ByteBuf::from("x"))));
    assert!(!Arc::ptr_eq(&link, &next) && !link.is_routable());
    links.stop().await;
}

#[tokio::test]
async fn a_link_is_replaced_only_by_one_to_the_same_node() {
    let a = Node::start(config("a")).await;
    let (b, thief) = (Node::start(config("b")).await, Node::start(config("c")).await);
    let link = up(&a.links, b.target("b")).await;
    let invented = PeerTarget { incarnation: 3, ..thief.target("b") };
    let follow = |to: &PeerTarget| {
        a.links.set_peers(std::slice::from_ref(to));
        a.links.link(&to.id).unwrap()
    };
    assert!(Arc::ptr_eq(&follow(&invented), &link));
    until("the thief was tried", || thief.links.inbound().refused >= 2).await;
    // The connection to the node may break meanwhile.
    let _other = raw::Raw::greeted(b.links.local_addr(), "a", "b").await;
    until("it is back", || a.links.status()[0].request.reconnects > 0 && link.is_routable()).await;
    assert!(Arc::ptr_eq(&follow(&invented), &link));

    let mut again = config("b");
    again.hello.incarnation = 2;
    let again = Node::start(again).await;
    let restarted = PeerTarget { incarnation: 2, ..again.target("b") };
    until("the link leads to the next start", || *follow(&restarted).target() == restarted).await;
    until("the old one is closed", || !link.is_connected(Class::Request)).await;
}
