//! The network between the nodes: every node advertises an address of the relay, which passes on what arrives there, unless
//! one of the two regions is cut off. It needs no root.
//!
//! The source address of a datagram identifies its sender. That of a connection does not, as the system chooses it within
//! 127.0.0.0/8, so the relay looks up which process has the other end.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use procfs::process::{FDTarget, Process};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::cuts::Cuts;
use super::plan::{GOSSIP, LINK, Planned};

/// The most connections at a time; more are closed at once.
const CONNECTIONS: usize = 1024;
/// How long a new connection of a cut region waits.
const NEW_WAITS: Duration = Duration::from_secs(5);
/// How long an open connection keeps what was sent while its region was cut off; then it breaks, as TCP connections do.
const OPEN_WAITS: Duration = Duration::from_secs(30);
const CONNECT: Duration = Duration::from_secs(5);
const BUFFER: usize = 64 << 10;
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(50);

/// Runs on a thread of its own until it is dropped.
pub(super) struct Relay {
    runtime: Option<Runtime>,
    shared: Arc<Shared>,
}

struct Shared {
    cuts: Cuts,
    members: Mutex<Vec<Member>>,
    room: Arc<Semaphore>,
}

#[derive(Clone)]
struct Member {
    node: Planned,
    /// At its advertised address.
    gossip: Arc<UdpSocket>,
    /// Its process, while it runs.
    pid: Option<u32>,
}

impl Relay {
    /// # Errors
    /// Its thread cannot be started.
    pub(super) fn start(cuts: Cuts) -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("relay").enable_all().build();
        let shared = Shared { cuts, members: Mutex::default(), room: Arc::new(Semaphore::new(CONNECTIONS)) };
        Ok(Self { runtime: Some(runtime.context("cannot start the relay")?), shared: Arc::new(shared) })
    }

    /// Passes on what arrives for a node.
    ///
    /// # Errors
    /// Its addresses cannot be used.
    pub(super) async fn add(&self, node: &Planned) -> anyhow::Result<()> {
        let Some(runtime) = &self.runtime else { return Ok(()) };
        // Sockets belong to the runtime in which they are opened.
        let _entered = runtime.enter();
        let at = |port| SocketAddr::new(node.advertised.into(), port);
        let failed = || format!("cannot use the address {} for the relay", node.advertised);
        let gossip = Arc::new(UdpSocket::bind(at(GOSSIP)).await.with_context(failed)?);
        let links = TcpListener::bind(at(LINK)).await.with_context(failed)?;
        let member = Member { node: node.clone(), gossip, pid: None };
        self.shared.members.lock().push(member.clone());
        runtime.spawn(datagrams(self.shared.clone(), member));
        runtime.spawn(connections(self.shared.clone(), node.clone(), links));
        Ok(())
    }

    /// Sets the process of a node, which identifies its connections.
    pub(super) fn set_pid(&self, id: &str, pid: Option<u32>) {
        let mut members = self.shared.members.lock();
        members.iter_mut().filter(|member| member.node.id == id).for_each(|member| member.pid = pid);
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
    fn sender(&self, own: IpAddr) -> Option<Member> {
        self.members.lock().iter().find(|member| own == member.node.own).cloned()
    }

    /// The region of the process that has a connection from one address to another.
    fn region_of(&self, from: SocketAddr, to: SocketAddr) -> Option<&'static str> {
        let entry = procfs::net::tcp().ok()?.into_iter();
        let inode = entry.into_iter().find(|it| it.local_address == from && it.remote_address == to)?.inode;
        let processes: Vec<(u32, &'static str)> =
            self.members.lock().iter().filter_map(|member| Some((member.pid?, member.node.region))).collect();
        let has = |pid: u32| {
            let files = Process::new(pid.cast_signed()).ok()?.fd().ok()?;
            files.flatten().any(|file| file.target == FDTarget::Socket(inode)).then_some(())
        };
        processes.into_iter().find(|(pid, _)| has(*pid).is_some()).map(|(_, region)| region)
    }
}

/// Passes on the gossip for a node, from the address that its sender advertises.
async fn datagrams(shared: Arc<Shared>, to: Member) {
    let mut buffer = vec![0; BUFFER];
    loop {
        let Ok((length, from)) = to.gossip.recv_from(&mut buffer).await else {
            // For example, an earlier datagram was refused because its node has ended.
            continue;
        };
        let Some(from) = shared.sender(from.ip()) else { continue };
        if shared.cuts.connected(Some(from.node.region), to.node.region) {
            // Gossip tolerates lost datagrams.
            let _ = from.gossip.try_send_to(&buffer[..length], SocketAddr::new(to.node.own.into(), GOSSIP));
        }
    }
}

async fn connections(shared: Arc<Shared>, to: Planned, links: TcpListener) {
    loop {
        let Ok((stream, from)) = links.accept().await else {
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
            continue;
        };
        let Ok(permit) = shared.room.clone().try_acquire_owned() else { continue };
        let (shared, to) = (shared.clone(), to.clone());
        tokio::spawn(async move {
            // The nodes notice broken connections themselves.
            let _ = connection(&shared, stream, from, &to).await;
            drop(permit);
        });
    }
}

async fn connection(shared: &Arc<Shared>, stream: TcpStream, from: SocketAddr, to: &Planned) -> io::Result<()> {
    let (at, looked) = (stream.local_addr()?, shared.clone());
    let region = spawn_blocking(move || looked.region_of(from, at)).await.ok().flatten();
    if !shared.cuts.wait(region, to.region, NEW_WAITS).await {
        return Ok(());
    }
    let own: Ipv4Addr = to.own;
    let other = timeout(CONNECT, TcpStream::connect((own, LINK))).await??;
    stream.set_nodelay(true)?;
    other.set_nodelay(true)?;
    let ((read, write), (other_read, other_write)) = (stream.into_split(), other.into_split());
    let way = Way { cuts: &shared.cuts, from: region, to: to.region };
    tokio::try_join!(way.pass(read, other_write), way.pass(other_read, write)).map(|_| ())
}

/// The path between two regions, in both directions.
struct Way<'a> {
    cuts: &'a Cuts,
    from: Option<&'static str>,
    to: &'static str,
}

impl Way<'_> {
    async fn pass(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER];
        loop {
            let length = from.read(&mut buffer).await?;
            if !self.cuts.wait(self.from, self.to, OPEN_WAITS).await {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if length == 0 {
                return to.shutdown().await;
            }
            to.write_all(&buffer[..length]).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::plan::Plan;

    #[test]
    fn a_cut_region_is_reached_by_nothing_until_it_heals() {
        let plan = Plan::new(2, 2).unwrap();
        let [eu, us] = [&plan.nodes[0], &plan.nodes[1]];
        let cuts = Cuts::default();
        let relay = Relay::start(cuts.clone()).unwrap();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let second = Duration::from_secs(1);
        runtime.block_on(async {
            for node in [eu, us] {
                relay.add(node).await.unwrap();
                relay.set_pid(&node.id, (node.id == "eu-1").then(std::process::id));
            }
            // This process is eu-1, and its connections come from there.
            let gossip = |node: &Planned| UdpSocket::bind(SocketAddr::new(node.own.into(), GOSSIP));
            let (eu_gossip, us_gossip) = (gossip(eu).await.unwrap(), gossip(us).await.unwrap());
            let listener = TcpListener::bind(SocketAddr::new(us.own.into(), LINK)).await.unwrap();
            let (mut buffer, mut other) = ([0; 16], [0; 16]);

            let to_us = SocketAddr::new(us.advertised.into(), GOSSIP);
            eu_gossip.send_to(b"one", to_us).await.unwrap();
            let (length, from) = timeout(10 * second, us_gossip.recv_from(&mut buffer)).await.unwrap().unwrap();
            assert_eq!((&buffer[..length], from.ip()), (&b"one"[..], IpAddr::from(eu.advertised)));

            let mut client = TcpStream::connect(SocketAddr::new(us.advertised.into(), LINK)).await.unwrap();
            let (mut server, _) = timeout(10 * second, listener.accept()).await.unwrap().unwrap();
            client.write_all(b"two").await.unwrap();
            server.read_exact(&mut buffer[..3]).await.unwrap();

            cuts.cut("us");
            eu_gossip.send_to(b"lost", to_us).await.unwrap();
            client.write_all(b"three").await.unwrap();
            let _second_client = TcpStream::connect(SocketAddr::new(us.advertised.into(), LINK)).await.unwrap();
            let silence = tokio::join!(
                timeout(second / 3, us_gossip.recv_from(&mut buffer)),
                timeout(second / 3, server.peek(&mut other)),
                timeout(second / 3, listener.accept()),
            );
            assert!(silence.0.is_err() && silence.1.is_err() && silence.2.is_err(), "something came through the cut");

            cuts.heal();
            server.read_exact(&mut buffer[..5]).await.unwrap();
            assert_eq!(&buffer[..5], b"three", "kept, as TCP would");
            timeout(10 * second, listener.accept()).await.unwrap().unwrap();
        });
    }
}
