//! Starts a demo, and runs it until it ends.

use std::io::{self, IsTerminal};
use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use ratatui::crossterm::event::KeyCode;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::clients::Clients;
use super::control;
use super::cuts::Cuts;
use super::nodes::Nodes;
use super::place::{self, Place};
use super::plan::{MAX_NODES, Plan, REGIONS};
use super::relay::Relay;
use super::request::{Answer, Request};
use super::screen::{Keys, Pressed, Screen};
use super::stage::Stage;
use crate::failure::Failure;
use crate::output::print;

/// The time between two updates of the table.
const TICK: Duration = Duration::from_millis(500);
/// Lines that wait to be printed.
const EVENTS: usize = 64;

// How to start a demo.
#[derive(Debug, clap::Args)]
pub(super) struct Start {
    /// Number of nodes, spread evenly over the regions
    #[arg(long, value_name = "N", default_value_t = 6)]
    nodes: usize,
    /// Number of regions
    #[arg(long, value_name = "N", default_value_t = 3)]
    regions: usize,
    /// Requests per second of all clients
    #[arg(long, value_name = "N", default_value = "300")]
    rate: NonZeroU32,
    /// End after this time [default: never]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Print plain lines and read no keys, as without a terminal
    #[arg(long)]
    no_input: bool,
}

impl Start {
    fn check(&self) -> anyhow::Result<()> {
        let (nodes, regions) = (self.nodes, self.regions);
        anyhow::ensure!((1..=REGIONS.len()).contains(&regions), "--regions is between 1 and {}", REGIONS.len());
        anyhow::ensure!(
            (regions..=MAX_NODES).contains(&nodes),
            "--nodes is between --regions ({regions}) and {MAX_NODES}"
        );
        anyhow::ensure!(self.rate.get() <= 20_000, "--rate is at most 20000: use tidings load for more");
        Ok(())
    }
}

/// Runs a demo.
///
/// # Errors
/// See [`Failure`].
pub(super) fn run(start: &Start) -> Result<(), Failure> {
    start.check().map_err(Failure::Settings)?;
    let place = Place::take(place::dir())?;
    let runtime = Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
    let local = LocalSet::new();
    let done = local.block_on(&runtime, demo(start, &place));
    // Ends the nodes, before their directory is removed.
    drop(local);
    runtime.shutdown_background();
    done
}

async fn demo(start: &Start, place: &Place) -> Result<(), Failure> {
    let began = Instant::now();
    let mut signals = Signals::new().context("cannot listen for signals")?;
    let listener = control::listen(&place.dir).context("cannot open the socket of the demo")?;
    print(&format!("Starting {} nodes in {} regions ...\n", start.nodes, start.regions))?;
    let stage = Rc::new(tokio::select! {
        () = signals.next() => return Ok(()),
        stage = open(start, place) => stage?,
    });
    let (events, printed) = mpsc::channel(EVENTS);
    spawn_local(control::serve(listener, stage.clone(), events.clone()));
    let ready = tokio::select! {
        () = signals.next() => return Ok(()),
        ready = stage.agreement(true, began) => ready,
        failed = failed_start(&stage) => return Err(failed),
    };
    let Some(ready) = ready else {
        return Err(Failure::Run(anyhow!("the nodes were not ready in time: this machine may be too busy")));
    };
    let regions = stage.regions();
    *stage.clients.borrow_mut() = Some(Rc::new(Clients::start(&regions, start.rate.get())?));
    print(&greeting(&stage, ready))?;
    let looking = stage.clone();
    spawn_local(async move {
        loop {
            looking.look().await;
            sleep(TICK).await;
        }
    });
    let with_terminal = !start.no_input && io::stdin().is_terminal() && io::stdout().is_terminal();
    let front = Front::open(with_terminal, start.nodes)?;
    let end = async {
        match start.duration {
            Some(duration) => sleep(duration).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = signals.next() => {}
        () = end => {}
        done = front.run(&stage, events, printed) => done?,
    }
    let seen = stage.status().clients;
    print(&format!("The demo ends after {:.0} s. Clients: {seen}\n", began.elapsed().as_secs_f64()))?;
    Ok(())
}

/// Starts the nodes and the relay between them.
async fn open(start: &Start, place: &Place) -> Result<Stage, Failure> {
    let (plan, cuts) = (Plan::new(start.nodes, start.regions)?, Cuts::default());
    let relay = Relay::start(cuts.clone())?;
    for node in &plan.nodes {
        relay.add(node).await?;
    }
    let mut nodes = Nodes::new(&place.dir);
    nodes.add(&plan.nodes, &plan.nodes)?;
    let ids: Vec<String> = plan.nodes.iter().map(|node| node.id.clone()).collect();
    let stage = Stage::new(plan, nodes, relay, cuts);
    ids.iter().try_for_each(|id| stage.start(id))?;
    Ok(stage)
}

/// Waits until a node ends.
async fn failed_start(stage: &Stage) -> Failure {
    loop {
        if let Some((id, status, log)) = stage.nodes.borrow_mut().ended().pop() {
            return Failure::Run(anyhow!("{id} ended at once ({status}): {log}"));
        }
        sleep(TICK / 10).await;
    }
}

fn greeting(stage: &Stage, ready: Duration) -> String {
    let status = stage.status();
    let mut text = format!(
        "{} nodes in {} regions are ready after {:.1} s. Announce URLs:\n",
        status.announce_urls.len(),
        stage.plan.borrow().regions.len(),
        ready.as_secs_f64()
    );
    for urls in status.announce_urls.chunks(2) {
        text += &format!("  {}\n", urls.join("  "));
    }
    if let Some(ops) = status.ops_urls.first() {
        text += &format!("Console: {ops}/console/\n");
    }
    text + "In another terminal: tidings demo kill eu-1, or tidings demo --help\n"
}

/// How the demo talks to its user: a table and keys on a terminal, or plain lines.
struct Front {
    screen: Option<(Screen, mpsc::Receiver<KeyCode>)>,
    keys: Keys,
}

impl Front {
    fn open(with_terminal: bool, nodes: usize) -> Result<Self, Failure> {
        let screen = with_terminal.then(|| Screen::open(nodes)).transpose();
        Ok(Self { screen: screen.context("cannot use the terminal: try --no-input")?, keys: Keys::default() })
    }

    /// Runs until the demo should end.
    async fn run(
        mut self,
        stage: &Rc<Stage>,
        events: mpsc::Sender<String>,
        mut printed: mpsc::Receiver<String>,
    ) -> Result<(), Failure> {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !stage.ending.get() {
            let key = async {
                match &mut self.screen {
                    Some((_, keys)) => keys.recv().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                _ = ticks.tick() => {
                    self.ended(stage)?;
                    if let Some(failure) = stage.clients.borrow().as_ref().and_then(|clients| clients.failure()) {
                        return Err(Failure::Run(anyhow!("the clients have stopped: {failure}")));
                    }
                }
                Some(line) = printed.recv() => self.print(&line)?,
                key = key => match key {
                    Some(key) => self.press(key, stage, &events)?,
                    // The terminal is gone.
                    None => return Ok(()),
                },
            }
            let line = self.keys.line();
            if let Some((screen, _)) = &mut self.screen {
                screen.draw(&stage.status(), &line).context("cannot write to the terminal")?;
            }
        }
        Ok(())
    }

    fn press(&mut self, key: KeyCode, stage: &Rc<Stage>, events: &mpsc::Sender<String>) -> Result<(), Failure> {
        let status = stage.status();
        let regions = stage.plan.borrow().regions;
        match self.keys.press(key, &status, regions) {
            Pressed::Nothing => {}
            Pressed::Help => self.print("A letter, and then which. `tidings demo --help` says what each does.")?,
            Pressed::Do(Request::Status) => self.print(&status.to_string())?,
            Pressed::Do(request) => {
                let (stage, events) = (stage.clone(), events.clone());
                spawn_local(async move {
                    let text = match stage.answer(&request).await {
                        Answer::Done(outcome) => outcome.to_string(),
                        Answer::Refused(why) => format!("No: {why}."),
                        Answer::Status(_) | Answer::Bye => return,
                    };
                    let _ = events.send(text).await;
                });
            }
        }
        Ok(())
    }

    /// Reports nodes that have ended by themselves.
    fn ended(&mut self, stage: &Stage) -> Result<(), Failure> {
        let ended = stage.nodes.borrow_mut().ended();
        for (id, status, log) in ended {
            stage.relay.set_pid(&id, None);
            if !stage.stopping.borrow().contains(&id) {
                self.print(&format!("{id} ended by itself ({status}): {log}"))?;
            }
        }
        Ok(())
    }

    fn print(&mut self, text: &str) -> Result<(), Failure> {
        match &mut self.screen {
            Some((screen, _)) => screen.print(text).context("cannot write to the terminal")?,
            None => _ = print(&format!("{text}\n"))?,
        }
        Ok(())
    }
}

/// The signals that end the demo.
struct Signals([Signal; 3]);

impl Signals {
    fn new() -> io::Result<Self> {
        let [interrupt, terminate, hangup] =
            [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal);
        Ok(Self([interrupt?, terminate?, hangup?]))
    }

    async fn next(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}
