//! Honest clients on every transport, from many prefixes. They never retry.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use rustls::StreamOwned;
use serde_json::Value;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::udp_client::{ANNOUNCE, Announce, CONNECT, CONNECT_MAGIC, be32, head, leecher};
use tidings_testkit::websocket_client::{Client, announce, answer, id};
use tokio_tungstenite::tungstenite::Message;

use super::nodes::Target;
use super::{TIMEOUT, connect, honest_host, honest_ipv4, upgrade};
use crate::attack::SetOnDrop;
use crate::attack::flood::{SOURCE_PORT, packet, raw_socket};

pub const MAX_LATENCY: Duration = Duration::from_millis(100);
/// One for each way in which a seeder and a newcomer can involve the attacked node.
pub const WEBRTC_SWARMS: [&str; 3] = ["on the node", "from the node", "to the node"];
const SWARMS: usize = 23;
const UDP_HOSTS: usize = 500;
/// The pause between the rounds of an HTTP or WebSocket client.
const PAUSE: Duration = Duration::from_millis(50);

/// Returns the info hash of one of the swarms for UDP and HTTP.
pub fn swarm(number: usize) -> [u8; 20] {
    [1 + (number % SWARMS) as u8; 20]
}

/// Calls `attack` once the clients have warmed up the nodes, and checks how they are served until it returns.
pub fn beside<T>(targets: &[Target; 2], figures: &mut Figures, attack: impl FnOnce() -> T) -> T {
    let [attacked, other] = targets;
    let udp = UdpClients::connect(attacked.frontends[0]);
    let done = &AtomicBool::new(false);
    scope(|scope| {
        let guard = SetOnDrop(done);
        let udp = scope.spawn(move || udp.run(choose(500, 5000), done));
        let clients = [
            ("HTTP announces", scope.spawn(|| repeat(done, |round| announce_over_http(attacked, round)))),
            ("HTTPS announces", scope.spawn(|| repeat(done, |round| announce_over_https(attacked, round)))),
            ("relays on the node", scope.spawn(|| relay(0, attacked, attacked, done))),
            ("relays from the node", scope.spawn(|| relay(1, other, attacked, done))),
            ("relays to the node", scope.spawn(|| relay(2, attacked, other, done))),
        ];
        sleep(Duration::from_secs(choose(1, 5)));
        let start = Instant::now();
        let result = attack();
        drop(guard);

        let mut samples = udp.join().unwrap();
        samples.retain(|sample| sample.sent >= start);
        check_udp(figures, &samples);
        for (name, client) in clients {
            match client.join().unwrap() {
                Ok(rounds) => figures.check(name, rounds, "all served", rounds > 0),
                Err(error) => figures.check(name, format!("{error:#}"), "all served", false),
            }
        }
        result
    })
}

/// Calls `round` with its number until `done` or the first failure, and returns the number of rounds.
fn repeat(done: &AtomicBool, mut round: impl FnMut(usize) -> Result<()>) -> Result<usize> {
    let mut rounds = 0;
    while !done.load(Relaxed) {
        round(rounds).with_context(|| format!("round {rounds}"))?;
        rounds += 1;
        sleep(PAUSE);
    }
    Ok(rounds)
}

fn announce_over_http(target: &Target, round: usize) -> Result<()> {
    announce_on(connect(honest_host(round), &target.frontends)?, round)
}

fn announce_over_https(target: &Target, round: usize) -> Result<()> {
    announce_on(StreamOwned::new(target.tls(), connect(honest_host(round), &target.frontends)?), round)
}

fn announce_on(stream: impl std::io::Read + std::io::Write, round: usize) -> Result<()> {
    let reply = http::exchange(stream, &format!("GET {}", http::announce_target(&swarm(round), 6881, "")), "", b"")?;
    ensure!(reply.contains(b"8:interval") && !reply.contains(b"failure reason"), "{} {}", reply.status, reply.text());
    Ok(())
}

/// Has newcomers exchange an offer and an answer with a seeder that stays connected.
fn relay(swarm: usize, seeder_node: &Target, newcomer_node: &Target, done: &AtomicBool) -> Result<usize> {
    let torrent = WEBRTC_SWARMS[swarm];
    let mut seeder = upgrade(connect(honest_host(swarm), &seeder_node.frontends)?, &[])?;
    let send =
        |client: &mut Client, message: Value| client.0.send(Message::text(message.to_string())).context("sending");
    repeat(done, |round| {
        send(&mut seeder, announce(torrent, "seeder", 0, 0))?;
        receive(&mut seeder, |message| message.get("complete").is_some()).context("the seeder's reply")?;
        let name = format!("newcomer {round}");
        let source = honest_host(WEBRTC_SWARMS.len() + round % 500);
        let mut newcomer = upgrade(connect(source, &newcomer_node.frontends)?, &[])?;
        send(&mut newcomer, announce(torrent, &name, 1, 10))?;
        let offer = receive(&mut seeder, |message| message["peer_id"] == id(&name)).context("the offer")?;
        send(&mut seeder, answer(&offer, "seeder"))?;
        receive(&mut newcomer, |message| message.get("answer").is_some()).context("the answer")?;
        Ok(())
    })
}

/// Skips other messages, such as the attacker's offers.
fn receive(client: &mut Client, is_expected: impl Fn(&Value) -> bool) -> Result<Value> {
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        if let Message::Text(text) = client.0.read()? {
            let message: Value = serde_json::from_str(&text)?;
            ensure!(message.get("failure reason").is_none(), "{message}");
            if is_expected(&message) {
                return Ok(message);
            }
        }
    }
    bail!("only other messages arrived")
}

/// Hosts that announce on a schedule, whatever the replies. They share one socket for sending and one for receiving.
struct UdpClients {
    target: SocketAddr,
    sender: socket2::Socket,
    receiver: UdpSocket,
    /// By host. They outlast the test.
    connection_ids: Vec<u64>,
}

struct Sample {
    sent: Instant,
    /// When the reply was read.
    answered: Option<Instant>,
    /// Whether the reply was seen to be missing after [`MAX_LATENCY`]. A stall of the clients cannot cause that.
    is_late: bool,
}

impl UdpClients {
    fn connect(target: SocketAddr) -> Self {
        let sender = raw_socket();
        let receiver = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, SOURCE_PORT)).unwrap();
        set_socket_recv_buffer_size_force(&receiver, 16 << 20).unwrap();
        receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
        let connect = |host| {
            let request = packet(honest_ipv4(host), target, &head(CONNECT_MAGIC, CONNECT, 1));
            sender.send_to(&request, &target.into()).unwrap();
            let mut reply = [0; 16];
            assert_eq!(receiver.recv(&mut reply).unwrap(), reply.len());
            u64::from_be_bytes(reply[8..].try_into().unwrap())
        };
        let connection_ids = (0..UDP_HOSTS).map(connect).collect();
        receiver.set_nonblocking(true).unwrap();
        Self { target, sender, receiver, connection_ids }
    }

    /// Announces until `done`. The transaction id of an announce is the index of its sample.
    fn run(&self, per_second: u32, done: &AtomicBool) -> Vec<Sample> {
        let start = Instant::now();
        let mut samples = Vec::<Sample>::new();
        let mut judged = 0;
        let mut reply = [0; 2048];
        while !done.load(Relaxed) || judged < samples.len() {
            let now = Instant::now();
            while self.receiver.recv(&mut reply).is_ok() {
                if be32(&reply) == ANNOUNCE {
                    samples[be32(&reply[4..]) as usize].answered.get_or_insert_with(Instant::now);
                }
            }
            while let Some(sample) = samples.get_mut(judged)
                && sample.sent + MAX_LATENCY < now
            {
                sample.is_late = sample.answered.is_none();
                judged += 1;
            }
            let due = ((now - start) * per_second).as_secs() as usize;
            while samples.len() < due && !done.load(Relaxed) {
                self.announce(samples.len());
                samples.push(Sample { sent: Instant::now(), answered: None, is_late: false });
            }
            sleep(Duration::from_millis(1));
        }
        samples
    }

    fn announce(&self, number: usize) {
        let host = number % UDP_HOSTS;
        let announce = Announce { info_hash: swarm(number), event: 0, ..leecher(6881) };
        let request = announce.bytes(self.connection_ids[host], number as u32);
        self.sender.send_to(&packet(honest_ipv4(host), self.target, &request), &self.target.into()).unwrap();
    }
}

fn check_udp(figures: &mut Figures, samples: &[Sample]) {
    let is_timely = |sample: &&Sample| sample.answered.is_some_and(|answered| answered - sample.sent <= MAX_LATENCY);
    let timely = samples.iter().filter(is_timely).count();
    let late = samples.iter().filter(|sample| sample.is_late).count();
    let answered = samples.iter().filter(|sample| sample.answered.is_some()).count();
    figures.check(
        "UDP announces answered",
        format!("{answered} of {}", samples.len()),
        "most",
        2 * answered > samples.len(),
    );
    let percent = 100.0 * timely as f64 / (timely + late) as f64;
    figures.timing("UDP announces answered within 100 ms", format!("{percent:.3} %"), "≥ 99.9 %", percent >= 99.9);
    // The others were read too late to tell. Such a stall of the clients could hide one of the node.
    let unknown = samples.len() - timely - late;
    figures.timing("UDP announces of unknown latency", unknown, "≤ 0.1 %", 1000 * unknown <= samples.len());
    let gaps = samples.windows(2).map(|pair| pair[1].sent - pair[0].sent);
    figures.within("longest stall of the UDP clients", gaps.max().unwrap_or_default(), MAX_LATENCY);
}
