//! A host on the public lists: two million peers announce over a link, and all of the host's core is counted.
//!
//! On loopback, the sender's core does the kernel's work for both sides, and each reply finds a local route. Here, a veth
//! pair joins the host to a gateway that has the clients' addresses, and each end receives on its own core.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rustix::thread::{CpuSet, LinkNameSpaceType, gettid, move_into_link_name_space, sched_setaffinity};
use tidings_testkit::namespace::Namespace;
use tidings_testkit::pinned::{LOAD_CORE, SERVER_CORE};
use tidings_testkit::process::Run;
use tidings_testkit::traffic::SetOnDrop;

use crate::paced;
use crate::paced_client::{Clients, Crowd, PUBLIC_NETWORK, PUBLIC_SWARMS, info_hash};
use crate::servers::{Server, Setup, Site, Sources, Transport};
use crate::subject::Subject;
use crate::tools::Tools;
use crate::workload::Sample;

/// Lets the snapshots and the replicas catch up with the filling.
const WARM_UP: Duration = Duration::from_secs(4);
const SETTLE_TIME: Duration = Duration::from_secs(2);
const WINDOW: Duration = Duration::from_secs(6);
/// Reading the clock takes far less than this, and any interrupt more.
const MIN_GAP: Duration = Duration::from_nanos(500);

pub const HOST: Site = Site { ip: Ipv4Addr::new(10, 79, 0, 2), listen: Ipv4Addr::UNSPECIFIED, core: SERVER_CORE };
/// It also has the nodes of the other regions.
pub const GATEWAY: Site = Site { ip: Ipv4Addr::new(10, 79, 0, 1), listen: Ipv4Addr::UNSPECIFIED, core: LOAD_CORE };

/// `rate` is in clients per second.
pub fn measure(tools: &Tools, subject: Subject, bare_peers: usize, rate: u32) -> Result<Sample> {
    if subject == Subject::Opentracker {
        tools.write_whitelist((0..PUBLIC_SWARMS).map(info_hash))?;
    }
    let link = Link::create()?;
    let setup = Setup { transport: Transport::Udp, sources: Sources::Public, link: Some(&link), bare_peers };
    let mut server = Server::start(tools, subject, setup)?;
    // opentracker answers before it has read its whitelist.
    std::thread::sleep(SETTLE_TIME);
    link.enter(GATEWAY)?;
    let mut clients = Clients::new(&[server.address()], Crowd::Public)?;
    if !subject.is_bare() {
        clients.fill()?;
    }
    link.steer();
    clients.run(rate, WARM_UP)?;
    let (seen, busy) = occupation(SERVER_CORE, || clients.run(rate, WINDOW))?;
    server.check_alive()?;
    paced::sample(seen?, f64::from(rate) * WINDOW.as_secs_f64(), busy.as_secs_f64())
}

/// Returns for how long a core was busy during `work`.
///
/// The CPU time of a process leaves out interrupts, and `/proc/stat` samples at ticks, which miss a periodic load. A thread
/// that runs only when nothing else wants to therefore reads the clock, and adds up the gaps.
fn occupation<T>(core: usize, work: impl FnOnce() -> T) -> Result<(T, Duration)> {
    let is_done = &AtomicBool::new(false);
    let (started, has_started) = std::sync::mpsc::sync_channel(1);
    std::thread::scope(|scope| {
        let spinner = scope.spawn(move || {
            Command::new("chrt").args(["--idle", "--pid", "0", &gettid().to_string()]).succeed();
            let mut cores = CpuSet::new();
            cores.set(core);
            sched_setaffinity(None, &cores)?;
            started.send(())?;
            let mut gaps = Duration::ZERO;
            let mut last = Instant::now();
            while !is_done.load(Relaxed) {
                let now = Instant::now();
                if now - last >= MIN_GAP {
                    gaps += now - last;
                }
                last = now;
            }
            anyhow::Ok(gaps)
        });
        let guard = SetOnDrop(is_done);
        has_started.recv().context("cannot start the spinner")?;
        let result = work();
        drop(guard);
        Ok((result, spinner.join().map_err(|_| anyhow!("the spinner has failed"))??))
    })
}

/// The two namespaces. Dropping them moves the calling thread back to where it was.
pub struct Link {
    host: Namespace,
    gateway: Namespace,
    home: File,
}

impl Link {
    fn create() -> Result<Self> {
        ensure!(rustix::process::geteuid().is_root(), "network namespaces need root");
        let home = File::open("/proc/thread-self/ns/net")?;
        let host = Namespace::with_loopback();
        let gateway = Namespace::with_loopback();
        host.ip(&["link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", gateway.name()]);
        for (namespace, Site { ip, .. }) in [(&host, HOST), (&gateway, GATEWAY)] {
            namespace.ip(&["address", "add", &format!("{ip}/24"), "dev", "eth0"]);
            namespace.ip(&["link", "set", "eth0", "up"]);
        }
        host.ip(&["route", "add", "default", "via", &GATEWAY.ip.to_string()]);
        gateway.ip(&["route", "add", "local", &format!("{PUBLIC_NETWORK}/8"), "dev", "lo"]);
        Ok(Self { host, gateway, home })
    }

    /// Has each end receive on its own core. That costs an interrupt for most datagrams, so the filling does without.
    fn steer(&self) {
        for (namespace, Site { core, .. }) in [(&self.host, HOST), (&self.gateway, GATEWAY)] {
            let steer = format!("for it in /sys/class/net/eth0/queues/rx-*; do echo {} >$it/rps_cpus; done", 1 << core);
            namespace.command(Path::new("sh")).args(["-ec", &steer]).succeed();
        }
    }

    /// Moves the calling thread to one end. The processes and sockets that it then creates stay there.
    pub fn enter(&self, site: Site) -> Result<()> {
        let namespace = if site == HOST { &self.host } else { &self.gateway };
        Ok(move_into_link_name_space(namespace.file().as_fd(), Some(LinkNameSpaceType::Network))?)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        move_into_link_name_space(self.home.as_fd(), Some(LinkNameSpaceType::Network)).expect("root can return");
    }
}
