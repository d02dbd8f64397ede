//! Well-behaved clients that reach the nodes through one name, and move on to the next node if one does not answer.

use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use parking_lot::Mutex;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tidings_testkit::cluster::private::info_hash;
use tidings_testkit::figures::Figures;
use tidings_testkit::http::{self, Stream};
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::{
    self, ANNOUNCE, Announce, CONNECT, CONNECT_MAGIC, ERROR, SCRAPE, STARTED, be32, head,
};
use tidings_testkit::{tls, traffic, websocket_client as webtorrent};

use super::net::{Internet, shares};
use super::{Run, seconds};
use crate::diagnosis::operator::{FOUR_NODES, PUBLIC_NAME};

const THREADS: u32 = 8;
const HOSTS_PER_THREAD: u32 = 50;
/// 64 announces per second in all. With connects, scrapes and WebRTC signals, that is about 100 requests.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(125);
/// A host announces its torrents in turn, so each about every half hour.
const TORRENTS_PER_HOST: u32 = 250;
const TORRENTS: u32 = 5000;
/// The WebSockets that each thread keeps open.
const OPEN_SOCKETS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(2);
const LOST_REPLIES: f64 = 0.01;
const EXPIRED_IDS: f64 = 0.005;
const SCRAPES: f64 = 0.1;
const TRANSPORTS: [(Transport, u32); 4] =
    [(Transport::Udp, 70), (Transport::Http, 16), (Transport::Https, 9), (Transport::WebSocket, 5)];

/// How long a client uses a connection ID. BEP 15 says a minute.
pub(super) fn connection_id_lifetime() -> Duration {
    seconds(8, 60)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Transport {
    Udp,
    Http,
    Https,
    WebSocket,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// By the node with this index.
    Served(usize, Transport),
    /// By any node.
    Unserved,
    IdAcceptedElsewhere,
    ValidIdRefused,
    ExpiredIdRefused,
    ReplyLost,
    OfferAnswered,
}

/// All clients, and what they have experienced.
#[derive(Default)]
pub(super) struct Clients(Mutex<BTreeMap<Event, u64>>);

impl Clients {
    /// Announces until the run is over.
    pub(super) fn run(&self, internet: &Internet, run: &Run) {
        traffic::concurrently(0..THREADS, |number| {
            let mut hosts: VecDeque<Host> = (0..HOSTS_PER_THREAD).map(|at| Host::new(at * THREADS + number)).collect();
            let random = StdRng::seed_from_u64(number.into());
            let mut driver = Driver { clients: self, internet, run, random, open_sockets: VecDeque::new() };
            run.repeat(ANNOUNCE_INTERVAL, || {
                driver.announce(&mut hosts[0]);
                hosts.rotate_left(1);
            });
        });
    }

    fn record(&self, event: Event) {
        *self.0.lock().entry(event).or_default() += 1;
    }

    fn count(&self, event: Event) -> u64 {
        self.0.lock().get(&event).copied().unwrap_or_default()
    }

    /// Checks that the traffic has flowed, and that no client has noticed the operations.
    pub(super) fn check(&self, figures: &mut Figures, duration: Duration) {
        let mut served = 0;
        for (at, node) in FOUR_NODES.iter().enumerate() {
            let counts = TRANSPORTS.map(|(transport, _)| self.count(Event::Served(at, transport)));
            let name = format!("announces served by {node} over UDP, HTTP, HTTPS and WebSockets");
            figures.check(&name, format!("{counts:?}"), "> 0 each", !counts.contains(&0));
            served += counts.iter().sum::<u64>();
        }
        let planned = (duration.div_duration_f64(ANNOUNCE_INTERVAL) * f64::from(THREADS)) as u64;
        figures.check("announces served", served, format!("≥ half of {planned}"), served * 2 >= planned);
        figures.zero("announces that no node has served", self.count(Event::Unserved));
        figures.zero("valid connection IDs refused", self.count(Event::ValidIdRefused));
        for (name, event) in [
            ("connection IDs accepted by another node", Event::IdAcceptedElsewhere),
            ("expired connection IDs refused", Event::ExpiredIdRefused),
            ("requests repeated after a lost reply", Event::ReplyLost),
            ("WebRTC offers answered", Event::OfferAnswered),
        ] {
            figures.check(name, self.count(event), "> 0", self.count(event) > 0);
        }
    }
}

/// A client with a public address of its own.
struct Host {
    number: u32,
    announces: u32,
    connection: Option<Connection>,
}

#[derive(Clone, Copy)]
struct Connection {
    id: u64,
    issuer: usize,
    requested: Instant,
}

impl Host {
    fn new(number: u32) -> Self {
        Self { number, announces: 0, connection: None }
    }

    /// Four hosts share a /24.
    fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, (self.number / 4) as u8, 10 + (self.number % 4) as u8)
    }

    fn next_announce(&mut self) -> Announce {
        let torrent = (self.number + self.announces % TORRENTS_PER_HOST * (TORRENTS / TORRENTS_PER_HOST)) % TORRENTS;
        let event = if self.announces < TORRENTS_PER_HOST { STARTED } else { 0 };
        self.announces += 1;
        Announce {
            info_hash: info_hash(torrent),
            peer_id: format!("-qB5000-{:012}", self.number).into_bytes().try_into().unwrap(),
            left: if self.number.is_multiple_of(3) { 0 } else { 1 << 20 },
            event,
            ..udp_client::leecher(20_000 + self.number as u16)
        }
    }
}

type Socket = webtorrent::Client<Box<dyn Stream>>;

/// The thread that acts for some of the hosts.
struct Driver<'a> {
    clients: &'a Clients,
    internet: &'a Internet,
    run: &'a Run,
    random: StdRng,
    open_sockets: VecDeque<Socket>,
}

impl Drop for Driver<'_> {
    fn drop(&mut self) {
        for socket in self.open_sockets.drain(..) {
            socket.close();
        }
    }
}

impl Driver<'_> {
    fn announce(&mut self, host: &mut Host) {
        let announce = host.next_announce();
        let (transport, _) = TRANSPORTS[self.random.sample(WeightedIndex::new(TRANSPORTS.map(|it| it.1)).unwrap())];
        let first = self.choose_node();
        let mut errors = Vec::new();
        for node in (0..FOUR_NODES.len()).map(|attempt| (first + attempt) % FOUR_NODES.len()) {
            match self.announce_at(node, transport, host, &announce) {
                Ok(()) => return self.clients.record(Event::Served(node, transport)),
                Err(error) => errors.push(error.to_string()),
            }
        }
        self.run.log(&format!("no node has served an announce over {transport:?}: {errors:?}"));
        self.clients.record(Event::Unserved);
    }

    fn announce_at(&mut self, node: usize, transport: Transport, host: &mut Host, announce: &Announce) -> Result<()> {
        let route = self.route(host.address(), node);
        match transport {
            Transport::Udp => self.over_udp(host, &route.udp()?, node, announce),
            Transport::Http => Ok(http::announce_on(route.tcp()?, announce)?),
            Transport::Https => Ok(http::announce_on(self.tls(route)?, announce)?),
            Transport::WebSocket => self.over_websocket(route),
        }
    }

    fn route(&self, source: Ipv4Addr, node: usize) -> Route {
        Route::to(self.internet.nodes[node]).source(source).timeout(TIMEOUT)
    }

    fn tls(&self, route: Route) -> Result<tls::Stream> {
        Ok(tls::connect(self.internet.tls.clone(), PUBLIC_NAME, route.tcp()?))
    }

    fn choose_node(&mut self) -> usize {
        self.random.sample(WeightedIndex::new(shares(self.run.elapsed())).unwrap())
    }

    fn over_udp(&mut self, host: &mut Host, socket: &UdpSocket, node: usize, announce: &Announce) -> Result<()> {
        // The host has been suspended for ten minutes. The upper half of an ID is the time of its issue.
        if let Some(connection) = host.connection.take_if(|_| self.random.random_bool(EXPIRED_IDS)) {
            let request = announce.bytes(connection.id - (600 << 32), self.random.random());
            if be32(&self.request(socket, &request)?) == ERROR {
                self.clients.record(Event::ExpiredIdRefused);
            }
        }
        let connection = match host.connection.filter(|it| it.requested.elapsed() < connection_id_lifetime()) {
            Some(connection) => connection,
            None => *host.connection.insert(self.connect(socket, node)?),
        };
        let request = announce.bytes(connection.id, self.random.random());
        let reply = self.request(socket, &request)?;
        if be32(&reply) != ANNOUNCE {
            let message = String::from_utf8_lossy(&reply[8..]).into_owned();
            if message.to_lowercase().contains("connection id") {
                self.run.log(&format!("{} has refused an ID of {}", FOUR_NODES[node], FOUR_NODES[connection.issuer]));
                self.clients.record(Event::ValidIdRefused);
            }
            bail!(message);
        }
        if connection.issuer != node {
            self.clients.record(Event::IdAcceptedElsewhere);
        }
        if self.random.random_bool(SCRAPES) {
            let request = [&head(connection.id, SCRAPE, self.random.random())[..], &announce.info_hash].concat();
            // Clients do not depend on scrapes.
            let _ = self.request(socket, &request);
        }
        Ok(())
    }

    fn connect(&mut self, socket: &UdpSocket, node: usize) -> Result<Connection> {
        let requested = Instant::now();
        let request = head(CONNECT_MAGIC, CONNECT, self.random.random());
        let reply = self.request(socket, &request)?;
        ensure!(be32(&reply) == CONNECT, "{}", reply.escape_ascii());
        Ok(Connection { id: u64::from_be_bytes(reply[8..].try_into()?), issuer: node, requested })
    }

    /// Returns a reply of at least eight bytes. Some replies are treated as lost, and the request is then repeated.
    fn request(&mut self, socket: &UdpSocket, request: &[u8]) -> Result<Vec<u8>> {
        let mut buffer = [0; 2048];
        loop {
            socket.send(request)?;
            let len = socket.recv(&mut buffer)?;
            ensure!(len >= 8 && buffer[4..8] == request[12..16], "the reply is not for this request");
            if !self.random.random_bool(LOST_REPLIES) {
                return Ok(buffer[..len].to_vec());
            }
            self.clients.record(Event::ReplyLost);
        }
    }

    /// A viewer joins a swarm of its own and stays for a while. A second one, at any node, exchanges signals with it.
    fn over_websocket(&mut self, route: Route) -> Result<()> {
        let torrent = self.random.random::<u64>().to_string();
        let seeder = format!("-WW0200-{}", self.random.random::<u32>());
        let mut seeding = self.open(route)?;
        seeding.join(&started(&torrent, &seeder, 0))?;
        // Browsers make new offers when one leads nowhere, as it may while a node restarts.
        if self.exchange_signals(&torrent, &mut seeding, &seeder).is_ok() {
            self.clients.record(Event::OfferAnswered);
        }
        self.open_sockets.push_back(seeding);
        if self.open_sockets.len() > OPEN_SOCKETS
            && let Some(oldest) = self.open_sockets.pop_front()
        {
            oldest.close();
        }
        Ok(())
    }

    fn exchange_signals(&mut self, torrent: &str, seeding: &mut Socket, seeder: &str) -> Result<()> {
        let leecher = format!("-WW0200-{}", self.random.random::<u32>());
        let source = Ipv4Addr::new(198, 18, 200, self.random.random_range(1..250));
        let node = self.choose_node();
        let mut leeching = self.open(self.route(source, node))?;
        leeching.meet(&started(torrent, &leecher, 1), seeding, seeder)?;
        leeching.close();
        Ok(())
    }

    fn open(&mut self, route: Route) -> Result<Socket> {
        let stream: Box<dyn Stream> =
            if self.random.random() { Box::new(self.tls(route)?) } else { Box::new(route.tcp()?) };
        Ok(Socket::over(stream, &format!("ws://{PUBLIC_NAME}/announce"), &[])?)
    }
}

/// Browsers send several offers, whether or not the swarm has peers for them.
fn started(torrent: &str, peer: &str, left: u64) -> Value {
    let mut message = webtorrent::announce(torrent, peer, left, 3);
    message["event"] = json!("started");
    message
}
