//! Userspace relay between the nodes, which simulates distance and network partitions without root.
//!
//! Every node advertises a relay address. The relay forwards traffic unless either side's region is cut off.
//! A datagram's source address identifies its sender. For TCP, the kernel picks the source address, so the relay
//! finds the process that owns the socket in `/proc`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::Context;
use parking_lot::Mutex;
use procfs::net::TcpNetEntry;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::topology::{GOSSIP_PORT, NodeSpec, RPC_PORT, round_trip};

/// Further connections are closed immediately.
const MAX_CONNECTIONS: usize = 1024;
/// Time that a new connection waits for a cut to heal.
const CUT_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that an established connection holds data during a cut before it breaks, like a TCP timeout.
const CUT_TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const BUFFER_SIZE: usize = 64 << 10;
/// Reads in transit per connection and direction. Beyond this, the sender is blocked as by a TCP window.
const MAX_SEGMENTS: usize = 256;
/// Datagrams in transit to one node. Further ones are dropped.
const MAX_DATAGRAMS: usize = 256;
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Runs on a dedicated thread until dropped.
pub(super) struct Relay {
    runtime: Option<Runtime>,
    shared: Arc<Shared>,
}

struct Shared {
    cuts: Cuts,
    has_latency: bool,
    members: Mutex<Vec<Member>>,
    /// The host's TCP sockets, and when they were listed.
    sockets: Mutex<(Option<Instant>, Vec<TcpNetEntry>)>,
    permits: Arc<Semaphore>,
}

#[derive(Clone)]
struct Member {
    node: NodeSpec,
    /// Bound to the node's advertised address.
    gossip: Arc<UdpSocket>,
    pid: Option<u32>,
}

impl Relay {
    pub(super) fn start(cuts: Cuts, has_latency: bool) -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("relay").enable_all().build();
        let shared = Shared {
            cuts,
            has_latency,
            members: Mutex::default(),
            sockets: Mutex::default(),
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
        };
        Ok(Self { runtime: Some(runtime.context("cannot start the relay")?), shared: Arc::new(shared) })
    }

    /// Starts forwarding from the node's advertised address to its listen address.
    pub(super) async fn add(&self, node: &NodeSpec) -> anyhow::Result<()> {
        let Some(runtime) = &self.runtime else { return Ok(()) };
        // Sockets belong to the runtime in which they are opened.
        let _entered = runtime.enter();
        let at = |port| SocketAddr::new(node.advertised.into(), port);
        let failed = || format!("cannot bind the relay to {}", node.advertised);
        let gossip = Arc::new(UdpSocket::bind(at(GOSSIP_PORT)).await.with_context(failed)?);
        let links = TcpListener::bind(at(RPC_PORT)).await.with_context(failed)?;
        let member = Member { node: node.clone(), gossip, pid: None };
        self.shared.members.lock().push(member.clone());
        runtime.spawn(datagrams(self.shared.clone(), member));
        runtime.spawn(connections(self.shared.clone(), node.clone(), links));
        Ok(())
    }

    /// Records the process ID that identifies the node's connections.
    pub(super) fn set_pid(&self, id: &str, pid: Option<u32>) {
        let mut members = self.shared.members.lock();
        for member in members.iter_mut().filter(|member| member.node.id == id) {
            member.pid = pid;
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Shared {
    /// Returns the one-way delay between two regions. Traffic of unknown origin is not delayed.
    fn delay(&self, from: Option<&str>, to: &str) -> Duration {
        from.filter(|_| self.has_latency).map_or(Duration::ZERO, |from| round_trip(from, to) / 2)
    }

    fn sender(&self, ip: IpAddr) -> Option<Member> {
        self.members.lock().iter().find(|member| ip == member.node.ip).cloned()
    }

    /// Returns the region of the node that opened the given connection.
    fn region_of(&self, from: SocketAddr, to: SocketAddr, accepted: Instant) -> Option<&'static str> {
        // Listing sockets is expensive, so a burst of connections shares one list.
        let (listed, sockets) = &mut *self.sockets.lock();
        if listed.is_none_or(|listed| listed <= accepted) {
            (*listed, *sockets) = (Some(Instant::now()), procfs::net::tcp().ok()?);
        }
        let inode = sockets.iter().find(|it| it.local_address == from && it.remote_address == to)?.inode;
        let processes: Vec<(u32, &'static str)> =
            self.members.lock().iter().filter_map(|member| Some((member.pid?, member.node.region))).collect();
        // procfs would also open and inspect each descriptor, which costs a fifth of the CPU time while a demo starts.
        let socket = PathBuf::from(format!("socket:[{inode}]"));
        let has = |pid: u32| {
            let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
        };
        processes.into_iter().find(|(pid, _)| has(*pid)).map(|(_, region)| region)
    }
}

/// Forwards gossip to a node, using the sender's advertised address as the source.
async fn datagrams(shared: Arc<Shared>, to: Member) {
    let in_transit = Arc::new(Semaphore::new(MAX_DATAGRAMS));
    let target = SocketAddr::new(to.node.ip.into(), GOSSIP_PORT);
    let mut buffer = vec![0; BUFFER_SIZE];
    loop {
        let Ok((length, from)) = to.gossip.recv_from(&mut buffer).await else {
            // For example, an ICMP error for an earlier datagram to a stopped node.
            continue;
        };
        let Some(from) = shared.sender(from.ip()) else { continue };
        if shared.cuts.connected(Some(from.node.region), to.node.region)
            && let Ok(permit) = in_transit.clone().try_acquire_owned()
        {
            let delay = shared.delay(Some(from.node.region), to.node.region);
            let datagram = buffer[..length].to_vec();
            tokio::spawn(async move {
                sleep(delay).await;
                // Gossip tolerates lost datagrams.
                let _ = from.gossip.try_send_to(&datagram, target);
                drop(permit);
            });
        }
    }
}

async fn connections(shared: Arc<Shared>, to: NodeSpec, links: TcpListener) {
    loop {
        let Ok((stream, from)) = links.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let Ok(permit) = shared.permits.clone().try_acquire_owned() else { continue };
        let shared = shared.clone();
        let to = to.clone();
        tokio::spawn(async move {
            // The nodes handle broken connections themselves.
            let _ = connection(&shared, stream, from, &to).await;
            drop(permit);
        });
    }
}

async fn connection(shared: &Arc<Shared>, stream: TcpStream, from: SocketAddr, to: &NodeSpec) -> io::Result<()> {
    let at = stream.local_addr()?;
    let lookup = shared.clone();
    let accepted = Instant::now();
    let region = spawn_blocking(move || lookup.region_of(from, at, accepted)).await.ok().flatten();
    if !shared.cuts.wait(region, to.region, CUT_CONNECT_TIMEOUT).await {
        return Ok(());
    }
    let ip: Ipv4Addr = to.ip;
    let other = timeout(CONNECT_TIMEOUT, TcpStream::connect((ip, RPC_PORT))).await??;
    stream.set_nodelay(true)?;
    other.set_nodelay(true)?;
    let (read, write) = stream.into_split();
    let (other_read, other_write) = other.into_split();
    let route = Route { cuts: &shared.cuts, from: region, to: to.region, delay: shared.delay(region, to.region) };
    tokio::try_join!(route.forward(read, other_write), route.forward(other_read, write)).map(|_| ())
}

/// The path between two regions, in both directions.
struct Route<'a> {
    cuts: &'a Cuts,
    from: Option<&'static str>,
    to: &'static str,
    /// One-way delay.
    delay: Duration,
}

impl Route<'_> {
    async fn forward(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        // Reading continues while earlier data is in transit, so that delays do not add up.
        let (sender, mut in_transit) = mpsc::channel(MAX_SEGMENTS);
        let read = async {
            let mut buffer = vec![0; BUFFER_SIZE];
            loop {
                let length = from.read(&mut buffer).await?;
                let sent = sender.send((Instant::now() + self.delay, buffer[..length].to_vec())).await;
                if sent.is_err() || length == 0 {
                    return io::Result::Ok(());
                }
            }
        };
        let write = async {
            while let Some((arrival, segment)) = in_transit.recv().await {
                // A timer would round the delay within a region up to a millisecond.
                if !self.delay.is_zero() {
                    sleep_until(arrival).await;
                }
                if !self.cuts.wait(self.from, self.to, CUT_TRANSFER_TIMEOUT).await {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                if segment.is_empty() {
                    break;
                }
                to.write_all(&segment).await?;
            }
            to.shutdown().await
        };
        tokio::try_join!(read, write).map(|_| ())
    }
}

/// The set of isolated regions, shared by all relay tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct Cuts(watch::Sender<BTreeSet<&'static str>>);

impl Cuts {
    /// Isolates a region. Returns `false` if it was already isolated.
    pub(super) fn cut(&self, region: &'static str) -> bool {
        self.0.send_if_modified(|cut| cut.insert(region))
    }

    /// Reconnects all regions. Returns `false` if none was isolated.
    pub(super) fn heal(&self) -> bool {
        self.0.send_if_modified(|cut| !std::mem::take(cut).is_empty())
    }

    pub(super) fn list(&self) -> Vec<String> {
        self.0.borrow().iter().map(|region| (*region).to_owned()).collect()
    }

    /// Whether traffic passes between two regions. Traffic of unknown origin passes only if no region is isolated.
    pub(super) fn connected(&self, from: Option<&str>, to: &str) -> bool {
        connected(&self.0.borrow(), from, to)
    }

    /// Waits until the regions are connected. Returns `false` on timeout.
    pub(super) async fn wait(&self, from: Option<&str>, to: &str, max_wait: Duration) -> bool {
        let mut changes = self.0.subscribe();
        let waited = timeout(max_wait, changes.wait_for(|cut| connected(cut, from, to))).await;
        matches!(waited, Ok(Ok(_)))
    }
}

fn connected(cut: &BTreeSet<&'static str>, from: Option<&str>, to: &str) -> bool {
    match from {
        Some(from) => from == to || !cut.contains(from) && !cut.contains(to),
        None => cut.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::topology::Topology;

    #[test]
    fn cut_blocks_traffic_until_healed() {
        let topology = Topology::new(2, 2).unwrap();
        let [eu, us] = [&topology.nodes[0], &topology.nodes[1]];
        let cuts = Cuts::default();
        let relay = Relay::start(cuts.clone(), true).unwrap();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let second = Duration::from_secs(1);
        runtime.block_on(async {
            for node in [eu, us] {
                relay.add(node).await.unwrap();
                relay.set_pid(&node.id, (node.id == "eu-1").then(std::process::id));
            }
            // The relay attributes this process's connections to eu-1.
            let gossip = |node: &NodeSpec| UdpSocket::bind(SocketAddr::new(node.ip.into(), GOSSIP_PORT));
            let eu_gossip = gossip(eu).await.unwrap();
            let us_gossip = gossip(us).await.unwrap();
            let listener = TcpListener::bind(SocketAddr::new(us.ip.into(), RPC_PORT)).await.unwrap();
            let mut buffer = [0; 16];
            let mut other = [0; 16];

            let to_us = SocketAddr::new(us.advertised.into(), GOSSIP_PORT);
            eu_gossip.send_to(b"one", to_us).await.unwrap();
            let (length, from) = timeout(10 * second, us_gossip.recv_from(&mut buffer)).await.unwrap().unwrap();
            assert_eq!((&buffer[..length], from.ip()), (&b"one"[..], IpAddr::from(eu.advertised)));

            let mut client = TcpStream::connect(SocketAddr::new(us.advertised.into(), RPC_PORT)).await.unwrap();
            let (mut server, _) = timeout(10 * second, listener.accept()).await.unwrap().unwrap();
            client.write_all(b"two").await.unwrap();
            server.read_exact(&mut buffer[..3]).await.unwrap();

            cuts.cut("us");
            eu_gossip.send_to(b"lost", to_us).await.unwrap();
            client.write_all(b"three").await.unwrap();
            let _second_client = TcpStream::connect(SocketAddr::new(us.advertised.into(), RPC_PORT)).await.unwrap();
            let silence = tokio::join!(
                timeout(second / 3, us_gossip.recv_from(&mut buffer)),
                timeout(second / 3, server.peek(&mut other)),
                timeout(second / 3, listener.accept()),
            );
            assert!(silence.0.is_err() && silence.1.is_err() && silence.2.is_err(), "traffic crossed the cut");

            cuts.heal();
            server.read_exact(&mut buffer[..5]).await.unwrap();
            assert_eq!(&buffer[..5], b"three", "TCP data must survive the cut");
            timeout(10 * second, listener.accept()).await.unwrap().unwrap();
        });
    }

    #[test]
    fn cut_region_reaches_only_itself() {
        let cuts = Cuts::default();
        assert!(cuts.cut("eu") && !cuts.cut("eu"));
        for (from, to, reached) in [
            (Some("eu"), "eu", true),
            (Some("eu"), "us", false),
            (Some("us"), "eu", false),
            (Some("us"), "ap", true),
            (None, "ap", false),
        ] {
            assert_eq!(cuts.connected(from, to), reached, "{from:?} {to}");
        }
        assert!(cuts.heal() && !cuts.heal());
        assert!(cuts.connected(Some("eu"), "us"));
    }
}
