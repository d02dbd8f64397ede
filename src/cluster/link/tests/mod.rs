//! Link tests over loopback TCP.

mod basic;
mod breaker;
mod distant;
mod handshakes;
mod hostile;
mod raw;
mod tls;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_bytes::ByteBuf;
use tidings_common::clock::SystemClock;

use super::net::SystemNet;
use super::testing::{config, hello, until};
use super::*;
use crate::NodeId;
use crate::rpc::{Hello, RejectReason, TrackerReply, TrackerRequest};

const SECOND: Duration = Duration::from_secs(1);
/// A timeout that never expires in a passing test. Longer than the timeout of [`until`].
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Echoes requests. Payloads starting with `keep` are held for the test to answer.
#[derive(Default)]
struct Echo {
    kept: Mutex<Vec<ReplyTo<TrackerReply>>>,
}

impl Service for Echo {
    type Request = TrackerRequest;

    fn handle(&self, from: &NodeId, request: TrackerRequest, reply: ReplyTo<TrackerReply>) {
        match request {
            TrackerRequest::Announces(bytes) if bytes.starts_with(b"keep") => self.kept.lock().push(reply),
            TrackerRequest::Announces(bytes) if bytes.starts_with(b"drop") => {}
            TrackerRequest::Announces(bytes) if bytes.starts_with(b"who") => {
                reply.send(&TrackerReply::Announces(ByteBuf::from(from.as_str())), true);
            }
            TrackerRequest::Announces(bytes) => reply.send(&TrackerReply::Announces(bytes), true),
            _ => reply.send(&TrackerReply::Counts(vec![[0; 4]]), true),
        }
    }
}

struct Node {
    links: Arc<Links>,
    echo: Arc<Echo>,
}

impl Node {
    async fn start(config: LinkConfig) -> Self {
        let echo = Arc::new(Echo::default());
        let links = testing::start(config, echo.clone()).await;
        Self { links, echo }
    }

    fn target(&self, id: &str) -> RemoteNode {
        target(id, self.links.local_addr())
    }
}

fn target(id: &str, addr: SocketAddr) -> RemoteNode {
    RemoteNode { id: id.into(), incarnation: 1, addr }
}

/// Opens a link and waits until all classes are connected.
async fn up(from: &Links, to: RemoteNode) -> Arc<Link> {
    let id = to.id.clone();
    from.set_remote_nodes(&[to]);
    let link = from.link(&id).unwrap();
    until("the link is up", || testing::is_up(&link)).await;
    link
}

/// Starts the nodes `a` and `b`, and returns them with the link from the first to the second.
async fn linked() -> (Node, Node, Arc<Link>) {
    let a = Node::start(config("a")).await;
    let b = Node::start(config("b")).await;
    let link = up(&a.links, b.target("b")).await;
    (a, b, link)
}

fn announces(bytes: &[u8]) -> TrackerRequest {
    TrackerRequest::Announces(ByteBuf::from(bytes))
}

/// A reply and whether it is the last one.
type RecordedCall = Result<(TrackerReply, bool), LinkError>;

/// A completion that records its calls.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<RecordedCall>>>);

impl Completion for Recorder {
    type Reply = TrackerReply;

    fn reply(&mut self, reply: TrackerReply, last: bool) {
        self.0.lock().push(Ok((reply, last)));
    }

    fn failed(self: Box<Self>, error: LinkError) {
        self.0.lock().push(Err(error));
    }
}

impl Recorder {
    fn count(&self) -> usize {
        self.0.lock().len()
    }
}
