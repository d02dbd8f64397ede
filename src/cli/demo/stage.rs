//! The running demo, and what can be done with it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::clients::Clients;
use super::cuts::Cuts;
use super::nodes::Nodes;
use super::outcome::{Outcome, Status};
use super::plan::{MAX_NODES, Plan, Planned};
use super::relay::Relay;
use super::request::{Answer, Request};
use crate::top::{Source, View};
use tidings_node::ops::{ApiClient, ClusterStatus};
use tidings_node::partition::MemberState;

/// The time between two looks at what the nodes see.
const POLL: Duration = Duration::from_millis(50);
/// How long a node may take to say what it sees.
const LOOK: Duration = Duration::from_millis(500);
/// How long nodes may take to agree.
const AGREE: Duration = Duration::from_secs(60);
/// A request that was under way when something failed is answered or lost by then: a second for each of two nodes.
const SETTLE: Duration = Duration::from_millis(2500);
/// How long a node that is to restart may take to stop, a little longer than its `cluster.leave_timeout`.
const STOP: Duration = Duration::from_secs(8);

/// The running demo. It is used on the main thread only, as children end with the thread that started them.
pub(super) struct Stage {
    pub plan: RefCell<Plan>,
    pub nodes: RefCell<Nodes>,
    pub relay: Relay,
    pub cuts: Cuts,
    /// `Some` once all nodes are ready.
    pub clients: RefCell<Option<Rc<Clients>>>,
    pub view: RefCell<View>,
    unreplicated: RefCell<BTreeMap<String, u64>>,
    source: Mutex<Source>,
    /// One action at a time: each waits for its consequences.
    turn: Mutex<()>,
    pub ending: Cell<bool>,
    /// Nodes that are being stopped on purpose.
    pub stopping: RefCell<Vec<String>>,
}

impl Stage {
    pub(super) fn new(plan: Plan, nodes: Nodes, relay: Relay, cuts: Cuts) -> Self {
        let source = Source::new(plan.nodes.iter().map(|node| (node.ops(), client(node))));
        Self {
            plan: RefCell::new(plan),
            nodes: RefCell::new(nodes),
            relay,
            cuts,
            clients: RefCell::default(),
            view: RefCell::default(),
            unreplicated: RefCell::default(),
            source: Mutex::new(source),
            turn: Mutex::default(),
            ending: Cell::new(false),
            stopping: RefCell::default(),
        }
    }

    /// Starts a node.
    ///
    /// # Errors
    /// The process cannot be started.
    pub(super) fn start(&self, id: &str) -> anyhow::Result<()> {
        let mut nodes = self.nodes.borrow_mut();
        nodes.start(id)?;
        self.relay.set_pid(id, nodes.pid(id));
        Ok(())
    }

    /// Carries out a request, and waits for its effects.
    pub(super) async fn answer(&self, request: &Request) -> Answer {
        match request {
            Request::Status => return Answer::Status(self.status()),
            Request::Quit => {
                self.ending.set(true);
                return Answer::Bye;
            }
            _ => {}
        }
        let _turn = self.turn.lock().await;
        let Some(clients) = self.clients.borrow().clone() else {
            return Answer::Refused("the demo is still starting".into());
        };
        clients.mark();
        let began = Instant::now();
        let (action, whole) = match self.act(request).await {
            Ok(done) => done,
            Err(refused) => return Answer::Refused(refused),
        };
        let noticed = self.agreement(whole, began).await;
        sleep(SETTLE.saturating_sub(began.elapsed())).await;
        let peers = clients.census(|region| self.tracker(region)).await;
        Answer::Done(Outcome {
            action,
            noticed_seconds: noticed.map(|time| time.as_secs_f64()),
            clients: clients.seen_since_mark(),
            peers,
            unreplicated_replies: self.unreplicated.borrow().values().sum(),
        })
    }

    /// Carries out a request. Returns a sentence about it, and whether nodes should hold all their partitions afterwards.
    async fn act(&self, request: &Request) -> Result<(String, bool), String> {
        match request {
            Request::Kill { node } => {
                self.running(node)?;
                self.signal(node, Signal::KILL);
                Ok((format!("{node} was killed."), false))
            }
            Request::Pause { node } => {
                self.running(node)?;
                if self.nodes.borrow().paused().contains(node) {
                    return Err(format!("{node} is paused already: let it continue with `tidings demo resume {node}`"));
                }
                self.signal(node, Signal::STOP);
                Ok((format!("{node} was paused."), false))
            }
            Request::Resume { node } => {
                self.running(node)?;
                if !self.nodes.borrow().paused().contains(node) {
                    return Err(format!("{node} is not paused"));
                }
                self.signal(node, Signal::CONT);
                Ok((format!("{node} continues."), true))
            }
            Request::Restart { node } => self.restart(node).await,
            Request::Cut { region } => {
                let region = self.region(region)?;
                if !self.cuts.cut(region) {
                    return Err(format!("{region} is cut off already: connect it again with `tidings demo heal`"));
                }
                Ok((
                    format!("{region} was cut off at the links: the relay between the nodes passes nothing on."),
                    false,
                ))
            }
            Request::Heal => {
                if !self.cuts.heal() {
                    return Err("no region is cut off".into());
                }
                Ok(("All regions are connected again.".into(), true))
            }
            Request::Join { region } => self.join(region).await,
            Request::Status | Request::Quit => Err("this changes nothing".into()),
        }
    }

    async fn restart(&self, id: &str) -> Result<(String, bool), String> {
        self.known(id)?;
        if self.nodes.borrow().stopped().iter().any(|stopped| stopped == id) {
            self.start(id).map_err(|error| format!("{error:#}"))?;
            return Ok((format!("{id} was started again."), true));
        }
        self.stopping.borrow_mut().push(id.to_owned());
        self.signal(id, Signal::CONT);
        self.signal(id, Signal::TERM);
        // The main loop takes note of nodes that have ended.
        let stopped = async {
            while !self.nodes.borrow().stopped().iter().any(|stopped| stopped == id) {
                sleep(POLL).await;
            }
        };
        let gracefully = timeout(STOP, stopped).await.is_ok();
        if !gracefully {
            self.signal(id, Signal::KILL);
        }
        self.stopping.borrow_mut().retain(|stopping| stopping != id);
        self.start(id).map_err(|error| format!("{error:#}"))?;
        let how = if gracefully { "stopped" } else { "killed, as it did not stop in time," };
        Ok((format!("{id} was {how} and started again."), true))
    }

    async fn join(&self, region: &str) -> Result<(String, bool), String> {
        let region = self.region(region)?;
        if self.plan.borrow().nodes.len() >= MAX_NODES {
            return Err(format!(
                "a demo has at most {MAX_NODES} nodes: start one again with `tidings demo restart NODE`"
            ));
        }
        let (node, all) = {
            let mut plan = self.plan.borrow_mut();
            (plan.add(region), plan.nodes.clone())
        };
        self.relay.add(&node).await.map_err(|error| format!("{error:#}"))?;
        self.nodes.borrow_mut().add(std::slice::from_ref(&node), &all).map_err(|error| error.to_string())?;
        self.start(&node.id).map_err(|error| format!("{error:#}"))?;
        self.source.lock().await.add(node.ops(), client(&node));
        if let Some(clients) = &*self.clients.borrow() {
            clients.set_trackers(region, &self.plan.borrow().trackers(region));
        }
        Ok((format!("{} joined at udp://{}/announce.", node.id, node.announce()), true))
    }

    /// Updates the table by asking all nodes.
    pub(super) async fn look(&self) {
        let view = self.source.lock().await.view().await;
        for node in &view.nodes {
            // Nodes that are gone count, too, with what was last known of them.
            let count = node.unreplicated_replies.unwrap_or_default();
            self.unreplicated
                .borrow_mut()
                .entry(node.id.clone())
                .and_modify(|most| *most = count.max(*most))
                .or_insert(count);
        }
        *self.view.borrow_mut() = view;
    }

    /// The regions, and the trackers of their clients.
    pub(super) fn regions(&self) -> Vec<(&'static str, Vec<SocketAddr>)> {
        let plan = self.plan.borrow();
        plan.regions.iter().map(|region| (*region, plan.trackers(region))).collect()
    }

    pub(super) fn status(&self) -> Status {
        let (plan, nodes) = (self.plan.borrow(), self.nodes.borrow());
        Status {
            pid: std::process::id(),
            announce_urls: plan.nodes.iter().map(|node| format!("udp://{}/announce", node.announce())).collect(),
            ops_urls: plan.nodes.iter().map(|node| format!("http://{}", node.ops())).collect(),
            cut: self.cuts.list(),
            stopped: nodes.stopped(),
            paused: nodes.paused(),
            clients: self.clients.borrow().as_ref().map(|clients| clients.seen()).unwrap_or_default(),
            cluster: self.view.borrow().clone(),
        }
    }

    /// Waits until every working node sees the cluster as it is, and returns how long after `began` that was. With `whole`,
    /// they must also hold all partitions that they are assigned.
    pub(super) async fn agreement(&self, whole: bool, began: Instant) -> Option<Duration> {
        let agreement = async {
            loop {
                let working = self.nodes.borrow().working();
                let clients: Vec<_> = working.iter().map(|node| client(node).within(LOOK)).collect();
                let seen = join_all(clients.iter().map(ApiClient::cluster)).await;
                let agree = |(node, status): (&Planned, &Result<ClusterStatus, _>)| {
                    status.as_ref().is_ok_and(|status| self.is_true(node, status, &working, whole))
                };
                if working.iter().zip(&seen).all(agree) {
                    return began.elapsed();
                }
                sleep(POLL).await;
            }
        };
        timeout(AGREE, agreement).await.ok()
    }

    /// Whether a node sees exactly those nodes as up that work and that it can reach.
    fn is_true(&self, node: &Planned, status: &ClusterStatus, working: &[Planned], whole: bool) -> bool {
        // Alone in its cluster of one.
        let Some(cluster) = &status.cluster else { return self.plan.borrow().nodes.len() == 1 };
        let sees_up = |id: &str| cluster.members.iter().any(|it| it.id == id && it.state == MemberState::Up);
        let is_up = |other: &Planned| {
            working.iter().any(|it| it.id == other.id) && self.cuts.connected(Some(node.region), other.region)
        };
        let plan = self.plan.borrow();
        let mut others = plan.nodes.iter().filter(|other| other.id != node.id);
        let holds = cluster.placed > 0 && cluster.held == cluster.placed;
        others.all(|other| sees_up(&other.id) == is_up(other)) && (holds || !whole)
    }

    /// The tracker to ask for the peers of a region's clients: one of the region or, if none works, any.
    fn tracker(&self, region: &str) -> Option<SocketAddr> {
        let working = self.nodes.borrow().working();
        let near = working.iter().find(|node| node.region == region);
        near.or(working.first()).map(Planned::announce)
    }

    fn signal(&self, id: &str, signal: Signal) {
        let mut nodes = self.nodes.borrow_mut();
        nodes.signal(id, signal);
        self.relay.set_pid(id, nodes.pid(id));
    }

    fn known(&self, id: &str) -> Result<(), String> {
        if self.nodes.borrow().find(id).is_some() {
            return Ok(());
        }
        let ids: Vec<String> = self.plan.borrow().nodes.iter().map(|node| node.id.clone()).collect();
        Err(format!("there is no node {id}: name one of {}", ids.join(", ")))
    }

    fn running(&self, id: &str) -> Result<(), String> {
        self.known(id)?;
        if self.nodes.borrow().pid(id).is_some() {
            return Ok(());
        }
        Err(format!("{id} does not run: start it with `tidings demo restart {id}`"))
    }

    fn region(&self, name: &str) -> Result<&'static str, String> {
        let regions = self.plan.borrow().regions;
        let found = regions.iter().find(|region| **region == name).copied();
        found.ok_or_else(|| format!("there is no region {name}: name one of {}", regions.join(", ")))
    }
}

/// A client for a node of the demo, which wants no token from its own host.
fn client(node: &Planned) -> ApiClient {
    ApiClient::new(&node.ops(), None)
}
