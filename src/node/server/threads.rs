//! Thread per core: each runs a current-thread runtime with its own sockets, frontends and owners.

use std::future::poll_fn;
use std::io;
use std::net::UdpSocket;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::thread::JoinHandle;
use std::time::Duration;

use ipnet::IpNet;
use socket2::SockRef;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::time::sleep;

use super::frontends::Frontends;
use super::sockets::Sockets;
use crate::frontend::http::{self, Listening};
use crate::frontend::udp::{Arrivals, ProxiedFrontend, UdpFrontend};
use crate::net::outbox::Outbox;
use crate::partition::{OwnerThread, Owners};
use tidings_common::clock::Pauses;
use tidings_common::telemetry::event_loop::EventLoop;

/// The pause before a UDP frontend that panicked runs again: one that panics at once must not keep a core busy.
const RESTART_PAUSE: Duration = Duration::from_millis(20);

/// The serving threads of a node.
pub struct Threads {
    threads: Vec<Thread>,
    /// See [`Sockets::inherited`].
    inherited: bool,
    /// Makes the frontends accept nothing more and finish what they have.
    stop: watch::Sender<bool>,
    /// Ends the threads.
    end: watch::Sender<bool>,
}

struct Thread {
    handle: JoinHandle<()>,
    runtime: Handle,
    event_loop: Arc<EventLoop>,
    pauses: Arc<Pauses>,
    outbox: Arc<Outbox>,
    udp: Arc<[UdpSocket]>,
    proxied: Vec<UdpSocket>,
    http: Vec<Listening>,
    /// HTTP frontends, which have to finish before the thread ends.
    frontends: Vec<tokio::task::JoinHandle<()>>,
    udp_frontends: Vec<tokio::task::JoinHandle<()>>,
}

impl Threads {
    /// Starts one thread for each set of sockets. They serve nothing yet.
    ///
    /// # Errors
    /// When the system refuses a thread or what its runtime needs.
    pub fn start(sockets: Sockets) -> io::Result<Self> {
        let (end, ended) = watch::channel(false);
        let mut threads = Vec::new();
        for (number, sockets) in sockets.of_threads.into_iter().enumerate() {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let handle = runtime.handle().clone();
            let mut ended = ended.clone();
            let name = format!("serve-{number}");
            let event_loop = Arc::new(EventLoop::new(name.clone()));
            let thread = std::thread::Builder::new().name(name).spawn(move || {
                // Returns on the signal to end, or when the node is dropped.
                let _ = runtime.block_on(ended.wait_for(|end| *end));
            })?;
            let udp: Arc<[UdpSocket]> = sockets.udp.into();
            let outbox = Arc::new(Outbox::new(udp.clone()));
            threads.push(Thread {
                handle: thread,
                runtime: handle,
                event_loop,
                pauses: Arc::default(),
                outbox,
                udp,
                proxied: sockets.proxied,
                http: sockets.http,
                frontends: Vec::new(),
                udp_frontends: Vec::new(),
            });
        }
        Ok(Self { threads, inherited: sockets.inherited, stop: watch::Sender::new(false), end })
    }

    pub fn len(&self) -> usize {
        self.threads.len()
    }

    /// What owners need to run on each thread.
    pub fn owner_threads(&self) -> impl Iterator<Item = OwnerThread> {
        self.threads.iter().map(|thread| OwnerThread { runtime: thread.runtime.clone(), outbox: thread.outbox.clone() })
    }

    pub fn outboxes(&self) -> impl Iterator<Item = &Arc<Outbox>> {
        self.threads.iter().map(|thread| &thread.outbox)
    }

    pub fn event_loops(&self) -> impl Iterator<Item = &Arc<EventLoop>> {
        self.threads.iter().map(|thread| &thread.event_loop)
    }

    /// The capacity of the receive queues of all UDP sockets, in bytes of memory.
    pub fn udp_receive_bytes(&self) -> usize {
        let sockets = self.threads.iter().flat_map(|thread| thread.udp.iter());
        sockets.map(|socket| SockRef::from(socket).recv_buffer_size().unwrap_or_default()).sum()
    }

    /// Starts the frontends, and the ticks of the owners, which must have been started. Datagrams that name another
    /// client are accepted only from `proxies`.
    ///
    /// # Errors
    /// When the address of a socket cannot be read.
    pub fn serve(&mut self, frontends: &Frontends, proxies: &[IpNet], tick: Duration) -> io::Result<()> {
        let Frontends { udp, http } = frontends;
        let count = self.threads.len();
        // Clients of a cluster have asked other nodes since, and may have announced something else there.
        let waiting_is_late = self.inherited && udp.router.cluster().is_some();
        for (number, thread) in self.threads.iter_mut().enumerate() {
            for listener in thread.http.drain(..) {
                if waiting_is_late {
                    http.metrics.connections_refused.fetch_add(listener.close_waiting()? as u64, Relaxed);
                }
                let (context, pauses, stopped) = (http.clone(), thread.pauses.clone(), self.stop.subscribe());
                thread.frontends.push(thread.runtime.spawn(async move {
                    if let Err(error) = http::serve(listener, context, pauses, stopped).await {
                        tracing::error!(%error, "an HTTP listener can no longer be polled");
                    }
                }));
            }
            for at in 0..thread.udp.len() {
                let (sockets, outbox, pauses) = (thread.udp.clone(), thread.outbox.clone(), thread.pauses.clone());
                let arrivals = match waiting_is_late {
                    true => Arrivals::inherited(pauses, udp.clock.uptime()),
                    false => Arrivals::new(pauses),
                };
                let mut frontend = UdpFrontend::new(udp.clone(), sockets, at, outbox, arrivals)?;
                let run = keep_running(udp.router.owners().clone(), async move || frontend.run().await);
                thread.udp_frontends.push(thread.runtime.spawn(run));
            }
            for socket in thread.proxied.drain(..) {
                let (context, answers, pauses) = (udp.clone(), http.answers.clone(), thread.pauses.clone());
                let frontend = Arc::new(ProxiedFrontend { context, proxies: proxies.to_vec(), answers, pauses });
                let socket = {
                    let _in_runtime = thread.runtime.enter();
                    Arc::new(tokio::net::UdpSocket::from_std(socket)?)
                };
                let run = async move || frontend.clone().run(socket.clone()).await;
                thread.udp_frontends.push(thread.runtime.spawn(keep_running(udp.router.owners().clone(), run)));
            }
            let outbox = thread.outbox.clone();
            thread.runtime.spawn(async move {
                loop {
                    outbox.written().await;
                    outbox.flush();
                }
            });
            let (owners, event_loop) = (udp.router.owners().clone(), thread.event_loop.clone());
            let (clock, pauses) = (udp.clock.clone(), thread.pauses.clone());
            thread.runtime.spawn(async move {
                let mut ticks = EventLoop::ticks(tick);
                loop {
                    event_loop.tick(&mut ticks).await;
                    pauses.observe(clock.uptime());
                    for owner in owners.load().iter().skip(number).step_by(count) {
                        owner.tick();
                    }
                }
            });
        }
        Ok(())
    }

    /// Accepts no more datagrams and connections, and lets open connections finish.
    pub async fn stop_frontends(&mut self) {
        self.stop.send_replace(true);
        // What was received has been sent to the owners, whose replies do not need the frontend.
        for thread in &mut self.threads {
            for frontend in thread.udp_frontends.drain(..) {
                frontend.abort();
                let _ = frontend.await;
            }
            // The replies that the frontend would have sent after its last round.
            thread.outbox.flush();
        }
        for thread in &mut self.threads {
            for frontend in thread.frontends.drain(..) {
                // One that panicked has been reported by the panic hook.
                let _ = frontend.await;
            }
        }
    }

    /// Ends the threads, and all that runs on them.
    pub fn end(self) {
        self.end.send_replace(true);
        for thread in self.threads {
            let _ = thread.handle.join();
        }
    }
}

/// Runs a UDP frontend until it is aborted, also after it has panicked: its socket stays bound, and the kernel goes on sending
/// it a share of the clients.
async fn keep_running(owners: Arc<Owners>, mut run: impl AsyncFnMut()) {
    loop {
        {
            let mut running = pin!(run());
            poll_fn(|cx| {
                let poll = AssertUnwindSafe(|| running.as_mut().poll(cx));
                catch_unwind(poll).unwrap_or(Poll::Ready(()))
            })
            .await;
        }
        owners.restarts.fetch_add(1, Relaxed);
        tracing::error!(event = "frontend_failed", "a UDP frontend has panicked and runs again, please report it");
        sleep(RESTART_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::mpsc;

    use super::*;
    use tidings_swarm::{KeyedHash, PartitionCount};

    #[tokio::test(start_paused = true)]
    async fn a_udp_frontend_that_panics_runs_again_until_it_is_aborted() {
        let owners = Arc::new(Owners::new(KeyedHash::new(&[1; 16]), PartitionCount::new(4)));
        let (runs, mut started) = mpsc::unbounded_channel();
        let mut number = 0;
        let frontend = tokio::spawn(keep_running(owners.clone(), async move || {
            number += 1;
            runs.send(number).unwrap();
            tokio::task::yield_now().await;
            assert_eq!(number, 3, "it panics twice");
            pending().await
        }));
        for number in 1..=3 {
            assert_eq!(started.recv().await, Some(number));
        }
        assert_eq!(owners.restarts.load(Relaxed), 2);
        frontend.abort();
        assert!(frontend.await.unwrap_err().is_cancelled());
        assert_eq!(started.recv().await, None);
    }
}
