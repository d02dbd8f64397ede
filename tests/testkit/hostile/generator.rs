//! Sends a mix of inputs at a given rate, from one thread.
//!
//! Sockets take turns and never block, so those that back-pressure stalls leave their share to the others.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::seq::SliceRandom;
use rustls::ClientConnection;
use socket2::Type;

use super::inputs::{End, Kind, Replies, Script, Udp};
use super::{Forge, Target, reachable};
use crate::route::Route;
use crate::udp_client::{ANNOUNCE, Client, SCRAPE, be32};

/// The number of different scripts of one kind.
const VARIANTS: usize = 32;
const PAUSE: Duration = Duration::from_millis(1);

/// A kind of input, the number of sockets that send it, and the bytes that each may send in its turn.
pub type Part = (Kind, usize, usize);

pub struct Generator {
    senders: Vec<Sender>,
    shared: Shared,
}

/// What all senders use.
struct Shared {
    target: Target,
    forge: Forge,
    buffer: Vec<u8>,
    served: Arc<AtomicU64>,
}

struct Sender {
    kind: Kind,
    source: IpAddr,
    turn_bytes: usize,
    channel: Channel,
}

enum Channel {
    Udp(Udp, Client),
    Scripted(Arc<Script>, Option<(TcpStream, Stage)>),
    Https(Option<(TcpStream, Box<ClientConnection>)>),
}

#[derive(Clone, Copy)]
enum Stage {
    Greeting(&'static [u8]),
    AwaitingReply,
    Body { offset: usize },
}

impl Generator {
    /// `source` returns the address of each socket by its number.
    pub fn new(target: &Target, mix: &[Part], source: fn(usize) -> IpAddr) -> Self {
        let mut senders = Vec::new();
        for &(kind, sockets, turn_bytes) in mix {
            let mut scripts = BTreeMap::new();
            for number in 0..sockets {
                let source = source(senders.len());
                let variant = number % VARIANTS;
                let mut scripted = |build: &dyn Fn() -> Script| {
                    Channel::Scripted(scripts.entry(variant).or_insert_with(|| Arc::new(build())).clone(), None)
                };
                let channel = match kind {
                    Kind::Udp(udp) => {
                        let client = Client::from_address(reachable(&target.frontends, source), source);
                        client.socket.set_nonblocking(true).unwrap();
                        Channel::Udp(udp, client)
                    }
                    Kind::Http(http) => scripted(&|| http.script(variant, target)),
                    Kind::WebSocket(websocket) => scripted(&|| websocket.script(variant)),
                    Kind::Https => Channel::Https(None),
                };
                senders.push(Sender { kind, source, turn_bytes, channel });
            }
        }
        let mut forge = Forge::new(54);
        senders.shuffle(&mut forge.rng);
        let shared = Shared { target: target.clone(), forge, buffer: vec![0; 64 << 10], served: Arc::default() };
        Self { senders, shared }
    }

    /// Returns the count of the UDP announces and scrapes, `GET /` and pings that are known to have been served.
    pub fn served(&self) -> Arc<AtomicU64> {
        self.shared.served.clone()
    }

    /// Sends until `done`, and returns the bytes that the kernel took, without the headers of IP, UDP and TCP.
    pub fn run(mut self, mbit_per_second: u64, done: &AtomicBool) -> BTreeMap<Kind, usize> {
        let start = Instant::now();
        let mut sent: BTreeMap<_, _> = self.senders.iter().map(|sender| (sender.kind, 0)).collect();
        let mut total = 0;
        loop {
            for sender in &mut self.senders {
                while Duration::from_micros(8 * total / mbit_per_second) > start.elapsed() {
                    sleep(PAUSE);
                }
                if done.load(Relaxed) {
                    return sent;
                }
                let bytes = sender.take_turn(&mut self.shared);
                *sent.entry(sender.kind).or_default() += bytes;
                total += bytes as u64;
            }
            // All sockets may be stalled.
            sleep(5 * PAUSE);
        }
    }
}

impl Sender {
    /// Returns the bytes sent. A connection that has ended is replaced at once.
    fn take_turn(&mut self, shared: &mut Shared) -> usize {
        match self.advance(shared) {
            Ok(sent) => sent,
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Err(_) => {
                self.reconnect(&shared.target);
                self.advance(shared).unwrap_or_default()
            }
        }
    }

    fn advance(&mut self, shared: &mut Shared) -> io::Result<usize> {
        match &mut self.channel {
            Channel::Udp(udp, client) => Ok(shared.send_datagrams(*udp, client, self.turn_bytes)),
            Channel::Scripted(script, Some((stream, stage))) => shared.follow(script, stream, stage, self.turn_bytes),
            Channel::Https(Some((stream, tls))) => advance_tls(stream, tls),
            Channel::Scripted(_, None) | Channel::Https(None) => Err(ErrorKind::NotConnected.into()),
        }
    }

    fn reconnect(&mut self, target: &Target) {
        match &mut self.channel {
            Channel::Udp(..) => {}
            Channel::Scripted(script, connection) => {
                let stage = script.greeting.map_or(Stage::Body { offset: 0 }, Stage::Greeting);
                *connection = Some((open(self.source, target, script.replies), stage));
            }
            Channel::Https(connection) => {
                let mut tls = Box::new(target.tls());
                tls.writer().write_all(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").unwrap();
                *connection = Some((open(self.source, target, Replies::Discarded), tls));
            }
        }
    }
}

impl Shared {
    fn send_datagrams(&mut self, udp: Udp, client: &Client, turn_bytes: usize) -> usize {
        while udp != Udp::Connects && client.socket.recv(&mut self.buffer).is_ok() {
            self.served.fetch_add(matches!(be32(&self.buffer), ANNOUNCE | SCRAPE).into(), Relaxed);
        }
        let mut sent = 0;
        while sent < turn_bytes
            && let Ok(bytes) = client.socket.send(&udp.datagram(client.id, &mut self.forge))
        {
            sent += bytes;
        }
        sent
    }

    /// Takes the next step of a script.
    fn follow(
        &mut self,
        script: &Script,
        stream: &mut TcpStream,
        stage: &mut Stage,
        limit: usize,
    ) -> io::Result<usize> {
        let offset = match *stage {
            Stage::Greeting(greeting) => {
                stream.write_all(greeting)?;
                *stage = Stage::AwaitingReply;
                return Ok(greeting.len());
            }
            Stage::AwaitingReply => {
                read(stream, &mut self.buffer)?;
                *stage = Stage::Body { offset: 0 };
                0
            }
            Stage::Body { offset } => offset,
        };
        self.read_replies(stream, script.replies)?;
        let offset = match script.end {
            _ if offset < script.body.len() => offset,
            End::Repeat => 0,
            End::Reconnect => return Err(ErrorKind::NotConnected.into()),
            End::Silence => return Ok(0),
        };
        let sent = stream.write(&script.body[offset..script.body.len().min(offset + limit)])?;
        *stage = Stage::Body { offset: offset + sent };
        Ok(sent)
    }

    fn read_replies(&mut self, stream: &mut TcpStream, replies: Replies) -> io::Result<()> {
        if replies == Replies::Unread {
            return Ok(());
        }
        loop {
            match read(stream, &mut self.buffer) {
                Ok(bytes) => self.served.fetch_add(replies.count_served(bytes) as u64, Relaxed),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
        }
    }
}

/// Begins to connect, without waiting.
fn open(source: IpAddr, target: &Target, replies: Replies) -> TcpStream {
    let addr = reachable(&target.frontends, source);
    let socket = Route::to(addr).source(source).socket(Type::STREAM).unwrap();
    socket.set_tcp_nodelay(true).unwrap();
    socket.set_nonblocking(true).unwrap();
    // A reset leaves no port in TIME_WAIT.
    socket.set_linger(Some(Duration::ZERO)).unwrap();
    // What waits in the generator's own buffer has not reached the node.
    socket.set_send_buffer_size(64 << 10).unwrap();
    if replies == Replies::Unread {
        socket.set_recv_buffer_size(4096).unwrap();
    }
    // It is in progress, and the first read or write reports a failure.
    let _ = socket.connect(&addr.into());
    socket.into()
}

/// Reads at least one byte.
fn read<'a>(stream: &mut TcpStream, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
    match stream.read(buffer)? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        length => Ok(&buffer[..length]),
    }
}

/// Sends the next flight of a handshake. Fails once the node has replied to the request, so that another one begins.
fn advance_tls(stream: &mut TcpStream, tls: &mut ClientConnection) -> io::Result<usize> {
    if !tls.wants_write() {
        if tls.read_tls(stream)? == 0 || !tls.is_handshaking() {
            return Err(ErrorKind::NotConnected.into());
        }
        tls.process_new_packets().map_err(io::Error::other)?;
    }
    tls.write_tls(stream)
}
