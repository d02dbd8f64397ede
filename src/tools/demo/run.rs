//! Demo startup and main loop.

use std::io::{self, IsTerminal};
use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use ratatui::crossterm::event::KeyCode;
use tokio::runtime::Builder;
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::clients::{self, Clients};
use super::cluster::{Demo, Goal};
use super::control::{self, Request, Response};
use super::nodes::Nodes;
use super::relay::{Cuts, Relay};
use super::screen::{KEY_LIST, KeyAction, Keys, Screen};
use super::topology::{Topology, round_trip};
use super::workdir::{self, WorkDir};
use crate::failure::Failure;
use crate::output::print;
use crate::runtime::cancelled_by;

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
const MAX_PENDING_EVENTS: usize = 64;

/// Validated startup options.
pub struct Options {
    pub nodes: usize,
    pub regions: usize,
    /// Total client requests per second.
    pub rate: NonZeroU32,
    pub duration: Option<Duration>,
    pub private: bool,
    pub no_latency: bool,
    pub no_input: bool,
}

/// Runs a demo until it is quit, signalled or its duration elapses.
pub fn run(options: &Options) -> Result<(), Failure> {
    let workdir = WorkDir::lock(workdir::dir())?;
    let runtime = Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
    let local = LocalSet::new();
    let done = local.block_on(&runtime, run_async(options, &workdir));
    // Kills the nodes before their directory is removed.
    drop(local);
    runtime.shutdown_background();
    done
}

async fn run_async(options: &Options, workdir: &WorkDir) -> Result<(), Failure> {
    let started = Instant::now();
    let signals = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let stop = cancelled_by(&signals).context("cannot install signal handlers")?;
    let listener = control::listen(&workdir.dir).context("cannot open the control socket")?;
    print(&format!("Starting {} nodes in {} regions ...\n", options.nodes, options.regions))?;
    let demo = Rc::new(tokio::select! {
        () = stop.cancelled() => return Ok(()),
        demo = open(options, workdir) => demo?,
    });
    let (events, printed) = mpsc::channel(MAX_PENDING_EVENTS);
    spawn_local(control::serve(listener, demo.clone(), events.clone()));
    let ready = tokio::select! {
        () = stop.cancelled() => return Ok(()),
        ready = demo.wait_for_convergence(Goal::Partitions, started) => ready,
        failed = failed_start(&demo) => return Err(failed),
    };
    let Some(ready) = ready else {
        return Err(Failure::Run(anyhow!("timed out waiting for the nodes to become ready")));
    };
    let regions = demo.regions();
    let mut text = banner(&demo, options, ready);
    let mut members = Vec::new();
    if options.private {
        let config = demo.nodes.borrow().file(&demo.topology.borrow().nodes[0].id, "toml");
        text += &format!("Totals: tidings private user list --config {}\n", config.display());
        let admin = demo.nodes.borrow().admin_client(&demo.topology.borrow().nodes[0])?;
        members = clients::register_members(&admin, regions.len()).await?;
    }
    let clients = Clients::start(&regions, options.rate.get(), members)?;
    *demo.clients.borrow_mut() = Some(Rc::new(clients));
    print(&text)?;
    spawn_local(demo.clone().stall_slow_nodes());
    let polled = demo.clone();
    spawn_local(async move {
        loop {
            polled.refresh().await;
            sleep(REFRESH_INTERVAL).await;
        }
    });
    let with_terminal = !options.no_input && io::stdin().is_terminal() && io::stdout().is_terminal();
    let ui = Ui::open(with_terminal, options.nodes)?;
    let end = async {
        match options.duration {
            Some(duration) => sleep(duration).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = end => {}
        done = ui.run(&demo, events, printed) => done?,
    }
    let stats = demo.status().clients;
    print(&format!("Demo stopped after {:.0} s. Clients: {stats}\n", started.elapsed().as_secs_f64()))
}

/// Starts the nodes and the relay between them.
async fn open(options: &Options, workdir: &WorkDir) -> Result<Demo, Failure> {
    let topology = Topology::new(options.nodes, options.regions)?;
    let cuts = Cuts::default();
    let relay = Relay::start(cuts.clone(), !options.no_latency)?;
    for node in &topology.nodes {
        relay.add(node).await?;
    }
    let mut nodes = Nodes::new(&workdir.dir, options.private);
    nodes.add(&topology.nodes, &topology.nodes)?;
    let ids: Vec<String> = topology.nodes.iter().map(|node| node.id.clone()).collect();
    let demo = Demo::new(topology, nodes, relay, cuts);
    ids.iter().try_for_each(|id| demo.start(id))?;
    Ok(demo)
}

/// Resolves when any node exits.
async fn failed_start(demo: &Demo) -> Failure {
    loop {
        if let Some((id, status, log)) = demo.nodes.borrow_mut().reap().pop() {
            return Failure::Run(anyhow!("{id} exited during startup ({status}): {log}"));
        }
        sleep(REFRESH_INTERVAL / 10).await;
    }
}

fn banner(demo: &Demo, options: &Options, ready: Duration) -> String {
    let status = demo.status();
    let mut text = format!(
        "{} nodes in {} regions are ready after {:.1} s. Announce URLs:\n",
        status.announce_urls.len(),
        demo.topology.borrow().regions.len(),
        ready.as_secs_f64()
    );
    let url = |url: &String| if options.private { url.replace("udp:", "http:") + "/PASSKEY" } else { url.clone() };
    for urls in status.announce_urls.iter().map(url).collect::<Vec<_>>().chunks(2) {
        text += &format!("  {}\n", urls.join("  "));
    }
    let regions = demo.topology.borrow().regions;
    if regions.len() > 1 && !options.no_latency {
        let pairs = regions.iter().enumerate().flat_map(|(at, a)| regions[at + 1..].iter().map(move |b| (a, b)));
        let times: Vec<_> = pairs.map(|(a, b)| format!("{a}-{b} {} ms", round_trip(a, b).as_millis())).collect();
        text += &format!("Simulated round trips: {}\n", times.join(", "));
    }
    if let Some(admin) = status.admin_urls.first() {
        text += &format!("Console: {admin}/console/\n");
    }
    // The console and the command for the totals need the first node.
    match demo.topology.borrow().nodes.get(1) {
        Some(victim) => {
            text + &format!("In another terminal: tidings demo kill {}, or tidings demo --help\n", victim.id)
        }
        None => text + "In another terminal: tidings demo join eu, or tidings demo --help\n",
    }
}

/// The user interface: a live table with key bindings on a terminal, otherwise plain lines.
struct Ui {
    screen: Option<(Screen, mpsc::Receiver<KeyCode>)>,
    keys: Keys,
}

impl Ui {
    fn open(with_terminal: bool, nodes: usize) -> Result<Self, Failure> {
        let screen = with_terminal.then(|| Screen::open(nodes)).transpose();
        Ok(Self { screen: screen.context("cannot use the terminal: try --no-input")?, keys: Keys::default() })
    }

    /// Runs until the user quits.
    async fn run(
        mut self,
        demo: &Rc<Demo>,
        events: mpsc::Sender<String>,
        mut printed: mpsc::Receiver<String>,
    ) -> Result<(), Failure> {
        let mut ticks = interval(REFRESH_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !demo.quit_requested.get() {
            let key = async {
                match &mut self.screen {
                    Some((_, keys)) => keys.recv().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                _ = ticks.tick() => {
                    self.report_exits(demo)?;
                    if let Some(failure) = demo.clients.borrow().as_ref().and_then(|clients| clients.failure()) {
                        return Err(Failure::Run(anyhow!("load generator failed: {failure}")));
                    }
                }
                Some(line) = printed.recv() => self.print(&line)?,
                key = key => match key {
                    Some(key) => self.press(key, demo, &events)?,
                    // The terminal is gone.
                    None => return Ok(()),
                },
            }
            let line = self.keys.line();
            if let Some((screen, _)) = &mut self.screen {
                screen.draw(&demo.status(), &line).context("cannot write to the terminal")?;
            }
        }
        Ok(())
    }

    fn press(&mut self, key: KeyCode, demo: &Rc<Demo>, events: &mpsc::Sender<String>) -> Result<(), Failure> {
        let status = demo.status();
        let regions = demo.topology.borrow().regions;
        match self.keys.press(key, &status, regions) {
            KeyAction::Nothing => {}
            KeyAction::Help => self.print(KEY_LIST)?,
            KeyAction::Do(Request::Status) => self.print(&status.to_string())?,
            KeyAction::Do(request) => {
                let demo = demo.clone();
                let events = events.clone();
                spawn_local(async move {
                    let text = match demo.handle(&request).await {
                        Response::Done(report) => report.to_string(),
                        Response::Rejected(reason) => format!("error: {reason}"),
                        Response::Status(_) | Response::Stopping => return,
                    };
                    let _ = events.send(text).await;
                });
            }
        }
        Ok(())
    }

    fn report_exits(&mut self, demo: &Demo) -> Result<(), Failure> {
        let exited = demo.nodes.borrow_mut().reap();
        for (id, status, log) in exited {
            demo.relay.set_pid(&id, None);
            if !demo.stopping.borrow().contains(&id) {
                self.print(&format!("{id} exited unexpectedly ({status}): {log}"))?;
            }
        }
        Ok(())
    }

    fn print(&mut self, text: &str) -> Result<(), Failure> {
        match &mut self.screen {
            Some((screen, _)) => screen.print(text).context("cannot write to the terminal")?,
            None => print(&format!("{text}\n"))?,
        }
        Ok(())
    }
}
