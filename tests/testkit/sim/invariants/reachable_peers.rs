//! Reachable peers: [`RECOVERY_PERIOD`] after the last fault, every live WebTorrent peer can be offered to from every
//! node, and no peer that has left, stopped or gone silent is selected or counted.
//!
//! First, a scrape at each node must have the exact counts. It changes no lease, and so repairs nothing. Then a leecher
//! at each node in turn announces every torrent, with as many offers as that has live peers. Each of them must answer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde_json::{Value, json};
use tidings_common::clock::Uptime;

use super::signal_delivery::Signals;
use crate::sim::World;
use crate::sim::webtorrent::browsers::Role;
use crate::sim::webtorrent::socket::{Socket, Software, address};
use crate::websocket_client::id;

pub const NAME: &str = "reachable peers";
/// A client that has just gone silent is pinged within 25 s, and has 10 s to respond.
pub const RECOVERY_PERIOD: Duration = Duration::from_secs(40);
/// Time for the replies and answers of one task. Announces wait for a new owner, and lost segments for their retransmission.
const TIMEOUT: Duration = Duration::from_secs(10);
const PROBE: &str = "probe";

/// The live peers of each torrent, by their ids.
pub type Swarms = BTreeMap<&'static str, BTreeMap<String, Role>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Scrape,
    Offer,
    /// Removes the probe's peers before those of the next node arrive.
    Stop,
}

pub struct Audit {
    swarms: Swarms,
    /// With their nodes.
    tasks: VecDeque<(usize, Task)>,
    probe: Option<Probe>,
}

/// A task in progress.
struct Probe {
    task: Task,
    socket: Socket,
    deadline: Uptime,
    /// The torrents without a reply.
    replies: BTreeSet<&'static str>,
    /// The torrents and peers without an answer.
    answers: BTreeSet<(&'static str, String)>,
}

impl Audit {
    pub fn new(world: &World, swarms: Swarms) -> Self {
        let nodes: Vec<usize> = (0..world.plan.regions).flat_map(|region| world.nodes_of(region)).collect();
        let scrapes = nodes.iter().map(|&node| (node, Task::Scrape));
        let announces = nodes.iter().flat_map(|&node| [(node, Task::Offer), (node, Task::Stop)]);
        world.trace(format!("live peers: {swarms:?}").replace('\u{ff}', ""));
        Self { swarms, tasks: scrapes.chain(announces).collect(), probe: None }
    }

    /// Call it after each step. Returns whether the audit has ended.
    pub fn step(&mut self, world: &World, signals: &mut Signals) -> bool {
        if let Some(probe) = &mut self.probe
            && !probe.step(world, &self.swarms, signals)
        {
            return false;
        }
        let Some((node, task)) = self.tasks.pop_front() else { return true };
        world.trace(format!("audit of n{node}: {task:?}"));
        let socket = match self.probe.take() {
            Some(probe) if task == Task::Stop => probe.socket,
            _ => Socket::connect(world, node, address(u16::MAX - node as u16), Software::Browser),
        };
        self.probe = Some(Probe::start(world, task, socket, &self.swarms, signals));
        false
    }
}

impl Probe {
    fn start(world: &World, task: Task, mut socket: Socket, swarms: &Swarms, signals: &mut Signals) -> Self {
        let mut answers = BTreeSet::new();
        for (&torrent, peers) in swarms {
            let message = match task {
                Task::Scrape => json!({"action": "scrape", "info_hash": id(torrent)}),
                Task::Offer => {
                    answers.extend(peers.keys().map(|peer| (torrent, peer.clone())));
                    signals.announce(torrent, PROBE, Role::Leecher, peers.len())
                }
                Task::Stop => {
                    let mut message = signals.announce(torrent, PROBE, Role::Leecher, 0);
                    message["event"] = "stopped".into();
                    message
                }
            };
            socket.send(&message);
        }
        Self { task, socket, deadline: world.now() + TIMEOUT, replies: swarms.keys().copied().collect(), answers }
    }

    /// Returns whether the task has ended.
    fn step(&mut self, world: &World, swarms: &Swarms, signals: &mut Signals) -> bool {
        self.socket.exchange(world);
        for message in self.socket.take_messages() {
            if message.get("answer").is_some() {
                signals.check_answer(world, &message, PROBE);
            }
            if !swarms.iter().any(|(torrent, peers)| self.accept(&message, torrent, peers)) {
                self.violated(world, &format!("has got {message}"));
            }
            world.checked(NAME);
        }
        if self.replies.is_empty() && self.answers.is_empty() {
            return true;
        }
        let is_overdue = world.now() >= self.deadline;
        if is_overdue {
            self.violated(
                world,
                &format!("lacks the replies for {:?}, and the answers {:?}", self.replies, self.answers),
            );
        }
        is_overdue
    }

    /// Returns whether a message is a correct one for this torrent.
    fn accept(&mut self, message: &Value, torrent: &'static str, peers: &BTreeMap<String, Role>) -> bool {
        let reply = match self.task {
            Task::Scrape => message["files"].get(id(torrent)),
            Task::Offer | Task::Stop => Some(message).filter(|message| message["info_hash"] == id(torrent)),
        };
        let Some(reply) = reply else { return false };
        if reply.get("answer").is_some() {
            return self.answers.remove(&(torrent, reply["peer_id"].as_str().unwrap_or_default().into()));
        }
        let seeders = peers.values().filter(|role| **role == Role::Seeder).count();
        let leechers = peers.len() - seeders + usize::from(self.task == Task::Offer);
        self.replies.remove(torrent) && reply["complete"] == seeders && reply["incomplete"] == leechers
    }

    fn violated(&self, world: &World, problem: &str) {
        world.violated(NAME, format!("{:?} at n{} {problem}", self.task, self.socket.node).replace('\u{ff}', ""));
    }
}
