//! Random WebTorrent clients. Until the faults end, they join, complete and stop torrents, leave, go offline and open
//! standby sockets, at any node of any region. They answer every offer, and replace every socket that ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use tidings_common::clock::Uptime;

use super::socket::{Connectivity, Socket, Software, address};
use crate::sim::World;
use crate::sim::invariants::reachable_peers::{Audit, RECOVERY_PERIOD, Swarms};
use crate::sim::invariants::signal_delivery::Signals;
use crate::websocket_client::{answer, id};

/// No more than the offers of one announce, so that one can reach a whole swarm.
const BROWSERS: u16 = 16;
const TORRENTS: [&str; 5] = ["a", "b", "c", "d", "e"];
const OFFERS: usize = 3;
/// Time after the faults in which an offline browser may return. The others stay offline.
const RETURN_PERIOD: Duration = Duration::from_secs(20);

const STOPS: &str = "stopped browser peers";
const DEPARTURES: &str = "departed browsers";
const STANDBYS: &str = "standby sockets";
const RECONNECTS: &str = "replaced sockets";
const RETURNS: &str = "returned browsers";
const ABSENCES: &str = "absent browsers";
/// What must occur in a sweep. Counted among the checks.
pub const OCCURRENCES: [&str; 6] = [STOPS, DEPARTURES, STANDBYS, RECONNECTS, RETURNS, ABSENCES];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leecher,
    Seeder,
}

/// The WebTorrent clients of a run, and their invariants.
pub struct Browsers {
    shared: Shared,
    browsers: Vec<Browser>,
    audit: Option<Audit>,
}

struct Shared {
    world: Arc<World>,
    random: SmallRng,
    signals: Signals,
    /// Browsers so far, including those that have left.
    count: u16,
}

struct Browser {
    number: u16,
    name: String,
    /// Each announces all torrents.
    sockets: Vec<Socket>,
    torrents: BTreeMap<&'static str, Role>,
    /// The ids of all torrents that it has ever announced.
    announced: BTreeSet<String>,
    connectivity: Connectivity,
    /// When it acts next, or returns if it is offline.
    wakes_at: Uptime,
}

impl Browsers {
    pub fn new(world: &Arc<World>) -> Self {
        let random = SmallRng::seed_from_u64(world.plan.seed ^ 0xb705e7);
        let mut shared = Shared { world: world.clone(), random, signals: Signals::default(), count: 0 };
        let browsers = (0..BROWSERS).map(|_| Browser::new(&mut shared)).collect();
        Self { shared, browsers, audit: None }
    }

    /// Call it after each step. Returns whether the audit has ended.
    pub fn step(&mut self) -> bool {
        for browser in &mut self.browsers {
            browser.step(&mut self.shared);
        }
        let world = &self.shared.world;
        if self.audit.is_none() && world.now() >= world.plan.faults_end + RECOVERY_PERIOD {
            self.audit = Some(Audit::new(world, self.live_peers()));
        }
        self.audit.as_mut().is_some_and(|audit| audit.step(world, &mut self.shared.signals))
    }

    fn live_peers(&self) -> Swarms {
        let mut swarms: Swarms = TORRENTS.into_iter().map(|torrent| (torrent, BTreeMap::new())).collect();
        for browser in &self.browsers {
            for (torrent, role) in &browser.torrents {
                match browser.connectivity {
                    Connectivity::Online => _ = swarms.entry(torrent).or_default().insert(id(&browser.name), *role),
                    Connectivity::Offline => self.shared.world.checked(ABSENCES),
                }
            }
        }
        swarms
    }
}

impl Shared {
    fn after(&mut self, millis: std::ops::Range<u64>) -> Uptime {
        self.world.now() + Duration::from_millis(self.random.random_range(millis))
    }

    fn choose_node(&mut self) -> usize {
        let world = &self.world;
        let nodes: Vec<usize> = (0..world.plan.regions).flat_map(|region| world.nodes_of(region)).collect();
        *nodes.choose(&mut self.random).expect("some node stays")
    }
}

impl Browser {
    fn new(shared: &mut Shared) -> Self {
        shared.count += 1;
        Self {
            number: shared.count,
            name: format!("browser {}", shared.count),
            sockets: Vec::new(),
            torrents: BTreeMap::new(),
            announced: BTreeSet::new(),
            connectivity: Connectivity::Online,
            wakes_at: shared.after(500..8_000),
        }
    }

    fn step(&mut self, shared: &mut Shared) {
        for socket in &mut self.sockets {
            socket.exchange(&shared.world);
        }
        let now = shared.world.now();
        let faults_end = shared.world.plan.faults_end;
        if self.connectivity == Connectivity::Offline {
            if now < self.wakes_at || now >= faults_end + RETURN_PERIOD {
                return;
            }
            shared.world.checked(RETURNS);
            self.set_connectivity(Connectivity::Online, shared);
        }
        self.receive(shared);
        if now < self.wakes_at {
            return;
        }
        self.wakes_at = shared.after(200..5_000);
        self.reconnect(shared);
        if now < faults_end {
            self.act(shared);
        }
    }

    fn receive(&mut self, shared: &mut Shared) {
        let Shared { world, signals, .. } = shared;
        for socket in &mut self.sockets {
            for message in socket.take_messages() {
                if message.get("offer").is_some() {
                    signals.check_offer(world, &message, &self.name, &self.announced);
                    socket.send(&answer(&message, &self.name));
                } else if message.get("answer").is_some() {
                    signals.check_answer(world, &message, &self.name);
                } else {
                    world.trace(format!("{} gets {} from n{}", self.name, message, socket.node).replace('\u{ff}', ""));
                }
            }
        }
    }

    fn reconnect(&mut self, shared: &mut Shared) {
        let wanted = self.sockets.len().max(1);
        self.sockets.retain(Socket::is_open);
        while self.sockets.len() < wanted {
            if !self.torrents.is_empty() {
                shared.world.checked(RECONNECTS);
            }
            self.connect(shared);
        }
    }

    fn connect(&mut self, shared: &mut Shared) {
        let node = shared.choose_node();
        shared.world.trace(format!("{} connects to n{node}", self.name));
        let mut socket = Socket::connect(&shared.world, node, address(self.number), Software::Browser);
        for (torrent, role) in &self.torrents {
            socket.send(&shared.signals.announce(torrent, &self.name, *role, OFFERS));
        }
        self.sockets.push(socket);
    }

    fn act(&mut self, shared: &mut Shared) {
        match shared.random.random_range(0..40) {
            0..2 => self.leave(shared),
            2 => {
                self.wakes_at = shared.after(5_000..70_000);
                self.set_connectivity(Connectivity::Offline, shared);
            }
            3..6 if self.sockets.len() == 1 => {
                shared.world.checked(STANDBYS);
                self.connect(shared);
            }
            6..12 => self.stop(shared),
            12..28 => self.announce(shared),
            _ => {}
        }
    }

    /// Joins a torrent, completes it or announces it again.
    fn announce(&mut self, shared: &mut Shared) {
        let torrent = *TORRENTS.choose(&mut shared.random).expect("not empty");
        let role = self.torrents.entry(torrent).or_insert(Role::Leecher);
        if shared.random.random_bool(0.3) {
            *role = Role::Seeder;
        }
        self.announced.insert(id(torrent));
        shared.world.trace(format!("{} announces {torrent} as {role:?}", self.name));
        for socket in &mut self.sockets {
            socket.send(&shared.signals.announce(torrent, &self.name, *role, OFFERS));
        }
    }

    fn stop(&mut self, shared: &mut Shared) {
        let Some((&torrent, &role)) = self.torrents.iter().choose(&mut shared.random) else { return };
        self.torrents.remove(torrent);
        shared.world.checked(STOPS);
        shared.world.trace(format!("{} stops {torrent}", self.name));
        let mut message = shared.signals.announce(torrent, &self.name, role, 0);
        message["event"] = "stopped".into();
        for socket in &mut self.sockets {
            socket.send(&message);
        }
    }

    /// Ends its sockets, with or without a close frame, and makes room for a new browser.
    fn leave(&mut self, shared: &mut Shared) {
        shared.world.checked(DEPARTURES);
        shared.world.trace(format!("{} leaves", self.name));
        for socket in std::mem::replace(self, Self::new(shared)).sockets {
            if shared.random.random_bool(0.5) {
                socket.close(&shared.world);
            }
        }
    }

    fn set_connectivity(&mut self, connectivity: Connectivity, shared: &Shared) {
        shared.world.trace(format!("{} is {connectivity:?}", self.name));
        self.connectivity = connectivity;
        for socket in &mut self.sockets {
            socket.connectivity = connectivity;
        }
    }
}
