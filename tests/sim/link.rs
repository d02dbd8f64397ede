//! Link failure and recovery on a simulated network.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_bytes::ByteBuf;
use tidings_cluster::NodeId;
use tidings_cluster::link::net::{Listener, Net, Stream};
use tidings_cluster::link::{
    Class, Link, LinkConfig, LinkError, LinkLimits, Links, RemoteNode, ReplyTo, Security, Service,
};
use tidings_cluster::rpc::{TrackerReply, TrackerRequest};
use tidings_common::clock::{Clock, Now};
use tokio::time::{Instant, sleep};
use turmoil::net::{TcpListener, TcpStream};

const PORT: u16 = 4000;

/// Link transport over turmoil's TCP.
struct SimulatedNet;

struct SimulatedListener(TcpListener);

impl Net for SimulatedNet {
    fn connect(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        Box::pin(async move { Ok(Box::new(TcpStream::connect(addr).await?) as Box<dyn Stream>) })
    }

    /// Ignores the IP address: a simulated host listens on all its addresses.
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port())).await?;
            Ok(Box::new(SimulatedListener(listener)) as Box<dyn Listener>)
        })
    }
}

impl Listener for SimulatedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async {
            let (stream, peer) = self.0.accept().await?;
            Ok((Box::new(stream) as Box<dyn Stream>, peer))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

struct NoClock;

impl Clock for NoClock {
    fn now(&self) -> Now {
        Now::default()
    }
}

struct Echo;

impl Service for Echo {
    type Request = TrackerRequest;

    fn handle(&self, _: &NodeId, request: TrackerRequest, reply: ReplyTo<TrackerReply>) {
        if let TrackerRequest::Announces(bytes) = request {
            reply.send(&TrackerReply::Announces(bytes), true);
        }
    }
}

async fn start(node: &str) -> Arc<Links> {
    // Despite turmoil's default latency of up to 100 ms, the nodes are neighbours.
    let limits = LinkLimits { distant_round_trip: Duration::MAX, ..LinkLimits::default() };
    let config = LinkConfig { hello: tidings_cluster::link::testing::hello(node), security: Security::Plain, limits };
    let listen = SocketAddr::from(([0, 0, 0, 0], PORT));
    Links::start(listen, config, Arc::new(SimulatedNet), Arc::new(NoClock), Arc::new(Echo)).await.unwrap()
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(Duration::from_millis(1)).await;
    }
}

async fn exchange(link: &Link) -> Result<TrackerReply, LinkError> {
    link.call(Class::Request, &TrackerRequest::Announces(ByteBuf::from("x")), Duration::from_millis(200)).await
}

#[test]
fn link_recovers_from_network_partition() {
    let mut sim = turmoil::Builder::new().simulation_duration(Duration::from_secs(60)).rng_seed(1).build();
    sim.host("b", || async {
        let _links = start("b").await;
        std::future::pending().await
    });
    sim.client("a", async {
        let links = start("a").await;
        let addr = SocketAddr::from((turmoil::lookup("b"), PORT));
        links.set_remote_nodes(&[RemoteNode { id: "b".into(), incarnation: 1, addr }]);
        let link = links.link(&"b".into()).ok_or("no link")?;
        until(|| link.is_routable()).await;
        let answer = Ok(TrackerReply::Announces(ByteBuf::from("x")));
        assert_eq!(exchange(&link).await, answer);

        turmoil::partition("a", "b");
        let cut = Instant::now();
        assert_eq!(exchange(&link).await, Err(LinkError::Timeout));
        assert!(cut.elapsed() < Duration::from_millis(300), "{:?}", cut.elapsed());
        // A timeout alone may be overload. The breaker opens once a ping has gone unanswered too.
        while link.is_routable() {
            assert!(exchange(&link).await.is_err());
        }
        let LinkLimits { ping_interval, ping_timeout, .. } = LinkLimits::default();
        assert!(cut.elapsed() < ping_interval + ping_timeout, "{:?}", cut.elapsed());
        sleep(Duration::from_secs(5)).await;

        turmoil::repair("a", "b");
        let healed = Instant::now();
        until(|| link.is_routable()).await;
        assert!(healed.elapsed() < Duration::from_secs(4), "{:?}", healed.elapsed());
        assert_eq!(exchange(&link).await, answer);
        assert!(links.status()[0].request.reconnects > 0);
        links.stop().await;
        Ok(())
    });
    sim.run().unwrap();
}
