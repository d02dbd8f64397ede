//! A cluster without load or faults of its own, which a test drives step by step.

use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use tidings_common::clock::Uptime;

use super::socket::{Socket, Software, address};
use crate::sim::World;
use crate::sim::plan::{Event, NodeSpec, Plan, Profile, WARMUP_END};
use crate::sim::run::{STEP, Simulation};
use crate::sim::wan::Path;

/// The delay between regions, in each direction.
const LATENCY: Duration = Duration::from_millis(80);

/// Identifies a socket of a [`Script`].
#[derive(Clone, Copy, Debug)]
pub struct Client(usize);

pub struct Script {
    world: Arc<World>,
    simulation: Simulation,
    sockets: Vec<Socket>,
}

impl Script {
    /// Starts a node in each of `regions`, and waits until the cluster has formed.
    pub fn start(regions: &[usize]) -> Self {
        let simulation = Simulation::new(Plan {
            webtorrent: true,
            regions: regions.iter().max().expect("a node") + 1,
            nodes: regions.iter().map(|&region| NodeSpec { region, clock: 0 }).collect(),
            gossip_loss: 0.0,
            local_latency: STEP,
            wan: Path::ideal(LATENCY),
            clients: 0,
            faults_end: Uptime::MAX,
            ..Plan::of(1, Profile::Steady)
        });
        let mut script = Self { world: simulation.world.clone(), simulation, sockets: Vec::new() };
        script.advance(WARMUP_END.since_start());
        script
    }

    pub fn now(&self) -> Uptime {
        self.world.now()
    }

    /// Opens a socket from a host of its own.
    pub fn connect(&mut self, node: usize, software: Software) -> Client {
        self.connect_beside(Client(self.sockets.len()), node, software)
    }

    /// Opens a socket from the host that `first` has connected from.
    pub fn connect_beside(&mut self, first: Client, node: usize, software: Software) -> Client {
        self.sockets.push(Socket::connect(&self.world, node, address(first.0 as u16), software));
        Client(self.sockets.len() - 1)
    }

    pub fn apply(&mut self, event: Event) {
        self.simulation.apply(event);
    }

    /// Makes a running node advertise another address for links. New connections to the old one are refused.
    pub fn change_address(&mut self, node: usize) {
        self.world.nodes.lock().get_mut(&node).expect("registered").link_port += 1;
    }

    /// Returns how many owner actors a running node has restarted.
    pub fn owner_restarts(&self, node: usize) -> u64 {
        self.world.nodes.lock()[&node].running.as_ref().expect("it runs").owner_restarts()
    }

    pub fn advance(&mut self, time: Duration) {
        self.advance_to(self.now() + time);
    }

    pub fn advance_to(&mut self, time: Uptime) {
        assert!(time >= self.now(), "{time:?} has passed");
        while self.now() < time {
            self.step();
        }
    }

    /// Advances until `find` returns something, or for `limit`.
    pub fn wait<T>(&mut self, limit: Duration, mut find: impl FnMut(&mut Self) -> Option<T>) -> Option<T> {
        let deadline = self.now() + limit;
        loop {
            let found = find(self);
            if found.is_some() || self.now() >= deadline {
                return found;
            }
            self.step();
        }
    }

    fn step(&mut self) {
        self.simulation.step();
        for socket in &mut self.sockets {
            socket.exchange(&self.world);
        }
    }
}

impl Index<Client> for Script {
    type Output = Socket;

    fn index(&self, client: Client) -> &Socket {
        &self.sockets[client.0]
    }
}

impl IndexMut<Client> for Script {
    fn index_mut(&mut self, client: Client) -> &mut Socket {
        &mut self.sockets[client.0]
    }
}
