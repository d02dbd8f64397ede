//! A member whose client reuses its connection, as libtorrent 2.2 does (pull requests 8512 and 8538).
//!
//! It starts its torrents one after the other. At shutdown it pipelines every `stopped`. It closes a connection as soon as
//! it has written the 1,000th request, and waits five seconds only on the last one. Here it reads no reply on that one.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustls::ClientConfig;
use serde_json::Value;
use tempfile::TempDir;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, is_full_scale};
use tidings_testkit::http::{self, Connection, Stream, escaped};
use tidings_testkit::network::Network;
use tidings_testkit::route::Route;
use tidings_testkit::wait::{assert_converges, wait_until};
use tidings_testkit::{tls, traffic};

use crate::hosts::{Host, wait_for_cluster};
use crate::private::{info_hash, passkey};

const TORRENTS: u32 = 3000;
const REQUESTS_PER_CONNECTION: u32 = 1000;
/// libtorrent's `stop_tracker_timeout`.
const EXIT_AFTER: Duration = Duration::from_secs(5);
/// Of each torrent, in bytes.
const FINAL_UPLOAD: u64 = 10_000;
const MEMBER: u32 = 1;
const OTHERS: u32 = 30;
const OTHERS_INTERVAL: Duration = Duration::from_millis(200);
/// Unlike local addresses, it is not exempt from the budgets.
const PUBLIC_IP: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Private,
    Public,
}

#[derive(Clone, Copy, Debug)]
enum Scheme {
    Http,
    Https,
}

/// Where a connection comes from.
#[derive(Clone, Copy)]
struct Origin {
    region: &'static str,
    ip: Ipv4Addr,
}

const LOCAL: Origin = Origin { region: "eu", ip: Ipv4Addr::UNSPECIFIED };

/// A cluster whose first node gets all announces.
struct Deployment<'a> {
    mode: Mode,
    hosts: Vec<Host<'a>>,
    tls: Arc<ClientConfig>,
    _certificate: TempDir,
}

impl Mode {
    /// Returns the request target of libtorrent. `run` tells its processes apart.
    fn target(self, user: u32, torrent: u32, run: u64, uploaded: u64, event: &str) -> String {
        let credential = if self == Self::Private { format!("/{}", passkey(user)) } else { String::new() };
        let hash = escaped(&info_hash(torrent));
        let port = 6880 + user;
        let wanted = if event == "stopped" { 0 } else { 200 };
        format!(
            "/announce{credential}?info_hash={hash}&peer_id=-LT2200-{user:06}{run:06}&port={port}&uploaded={uploaded}\
             &downloaded=0&left=0&corrupt=0&key={run:08X}&event={event}&numwant={wanted}&compact=1&no_peer_id=1\
             &supportcrypto=1&redundant=0"
        )
    }

    fn request(self, torrent: u32, run: u64, uploaded: u64, event: &str) -> String {
        let target = self.target(MEMBER, torrent, run, uploaded, event);
        http::request(&target, "User-Agent: libtorrent/2.2.0.0\r\nAccept-Encoding: gzip\r\n")
    }
}

impl<'a> Deployment<'a> {
    fn start(network: &'a Network, ids: &[&'static str], mode: Mode) -> Self {
        let certificate = TempDir::new().unwrap();
        tls::self_signed(certificate.path(), "localhost");
        let tls = tls::trusting(&certificate.path().join("cert.pem"));

        let dir = certificate.path().display();
        let files = format!("--set tls.cert_file={dir}/cert.pem --set tls.key_file={dir}/key.pem");
        let mut hosts: Vec<_> = ids.iter().map(|id| Host::new(network, id)).collect();
        let token = hosts[0].init(&format!("--set private.enabled={} {files}", mode == Mode::Private));
        for host in &mut hosts[1..] {
            host.join(&token);
        }
        wait_for_cluster(&Vec::from_iter(&hosts));
        if mode == Mode::Private {
            hosts[0].import(MEMBER + OTHERS, TORRENTS + 1);
        }
        hosts[0].wait_until_ready();
        Self { mode, hosts, tls: Arc::new(tls), _certificate: certificate }
    }

    fn addr(&self) -> SocketAddr {
        self.hosts[0].addr(6969)
    }

    /// Opens a connection, and returns it with its socket.
    fn connect(&self, scheme: Scheme, origin: Origin) -> (Box<dyn Stream>, TcpStream) {
        let route = Route::to(self.addr()).source(origin.ip);
        let socket = self.hosts[0].network.enter(origin.region, || route.tcp().unwrap());
        let stream = socket.try_clone().unwrap();
        let stream: Box<dyn Stream> = match scheme {
            Scheme::Http => Box::new(stream),
            Scheme::Https => Box::new(tls::connect(self.tls.clone(), "localhost", stream)),
        };
        (stream, socket)
    }

    /// Returns another member's client, which announces one torrent each time that it is called.
    fn other_member(&self, user: u32) -> impl FnMut() + Send {
        let mut uploaded = 0;
        move || {
            let event = if uploaded == 0 { "started" } else { "" };
            // Spreads the members over the interval.
            if uploaded == 0 {
                sleep(OTHERS_INTERVAL * user / OTHERS);
            }
            let target = self.mode.target(user, TORRENTS + 1, 0, uploaded, event);
            let reply = self.hosts[0].network.enter(LOCAL.region, || http::get(self.addr(), &target));
            assert!(reply.is_served(), "{}", reply.text());
            uploaded += 1000;
        }
    }

    /// Returns the number of starts per second.
    fn start_torrents(&self, scheme: Scheme, origin: Origin, run: u64) -> f64 {
        let began = Instant::now();
        for first in (1..=TORRENTS).step_by(REQUESTS_PER_CONNECTION as usize) {
            let mut connection = Connection::over(self.connect(scheme, origin).0);
            for torrent in first..first + REQUESTS_PER_CONNECTION {
                let reply = connection.exchange(self.mode.request(torrent, run, 0, "started"));
                assert!(connection.unread.is_empty(), "more than one reply");
                assert!(reply.is_served(), "{}", reply.text());
            }
        }
        f64::from(TORRENTS) / began.elapsed().as_secs_f64()
    }

    /// Writes the stops of as many torrents as one connection carries, from `first` on.
    fn pipeline_stops(&self, scheme: Scheme, origin: Origin, run: u64, first: u32) -> TcpStream {
        let (mut stream, socket) = self.connect(scheme, origin);
        for torrent in first..first + REQUESTS_PER_CONNECTION {
            stream.write_all(self.mode.request(torrent, run, FINAL_UPLOAD, "stopped").as_bytes()).unwrap();
        }
        stream.flush().unwrap();
        socket
    }

    /// Returns the time from the last connection until the client has exited. The quick form waits for as long as a busy
    /// machine needs.
    fn stop_torrents(&self, scheme: Scheme, origin: Origin, run: u64) -> Duration {
        let last = TORRENTS + 1 - REQUESTS_PER_CONNECTION;
        for first in (1..last).step_by(REQUESTS_PER_CONNECTION as usize) {
            let mut socket = self.pipeline_stops(scheme, origin, run, first);
            // The client has read the replies so far. With unread ones, closing would reset the connection.
            socket.set_nonblocking(true).unwrap();
            let _ = socket.read_to_end(&mut Vec::new());
        }
        let began = Instant::now();
        let _socket = self.pipeline_stops(scheme, origin, run, last);
        let is_time_up = || is_full_scale() && began.elapsed() >= EXIT_AFTER;
        wait_until("the client exits", || is_time_up() || self.missing_stops(&self.hosts[0], run) == Ok(0));
        began.elapsed()
    }

    /// Returns how many stops of the runs up to `run` have had no effect at `host`.
    fn missing_stops(&self, host: &Host<'_>, run: u64) -> Result<i64, String> {
        if self.mode == Mode::Public {
            return Ok(seeders(host).into());
        }
        let (_, text) = host.run("private user list --json");
        let users: Vec<Value> = serde_json::from_str(&text).map_err(|_| text.clone())?;
        let member = users.iter().find(|user| user["id"] == MEMBER).ok_or(text)?;
        let uploaded = member["totals"]["uploaded"].as_u64().unwrap();
        Ok((run * u64::from(TORRENTS)).cast_signed() - (uploaded / FINAL_UPLOAD).cast_signed())
    }

    /// Starts and stops the member's client once for each scheme, beside the other users.
    fn replay(&self, starts_from: Origin, stops_from: Origin) {
        let mut figures = Figures::default();
        let others = (MEMBER + 1..=MEMBER + OTHERS).map(|user| self.other_member(user));
        traffic::beside(OTHERS_INTERVAL, others, || {
            for (run, scheme) in [(1, Scheme::Http), (2, Scheme::Https)] {
                let name = format!("{:?}, {} nodes, {scheme:?}", self.mode, self.hosts.len());
                let rate = self.start_torrents(scheme, starts_from, run);
                figures.timing(&format!("{name}: starts per second"), rate.round(), "≥ 500", rate >= 500.0);
                if self.mode == Mode::Public {
                    assert_converges("the member's peers", TORRENTS, || seeders(&self.hosts[0]));
                }
                let exit = self.stop_torrents(scheme, stops_from, run);
                // Writes that block would let the client outstay its timeout.
                figures.within(&format!("{name}: time until the exit"), exit, EXIT_AFTER + Duration::from_millis(500));
                for host in &self.hosts {
                    let what = format!("{name}: stops that {} misses", host.id);
                    assert_converges(&what, Ok(0), || self.missing_stops(host, run));
                }
                figures.note(&format!("{name}: stops that took effect"), TORRENTS);
            }
        });
        figures.assert_passed();
    }
}

/// Counts the seeders of the member's torrents.
fn seeders(host: &Host<'_>) -> u32 {
    let addr = host.addr(6969);
    let hashes: Vec<_> = (1..=TORRENTS).map(info_hash).collect();
    let count = || hashes.chunks(100).flat_map(|hashes| http::scrape(addr, hashes)).map(|[seeders, ..]| seeders).sum();
    host.network.enter(&host.id[..2], count)
}

fn replay_on_loopback(ids: &[&'static str], mode: Mode) {
    Deployment::start(&Network::loopback(), ids, mode).replay(LOCAL, LOCAL);
}

#[test]
#[ignore = "slow"]
fn one_node_credits_every_final_upload() {
    replay_on_loopback(&["eu-1"], Mode::Private);
}

#[test]
#[ignore = "slow"]
fn three_nodes_credit_every_final_upload() {
    replay_on_loopback(&["eu-1", "eu-2", "eu-3"], Mode::Private);
}

#[test]
#[ignore = "slow"]
fn three_public_nodes_remove_every_peer() {
    replay_on_loopback(&["eu-1", "eu-2", "eu-3"], Mode::Public);
}

#[test]
#[ignore = "needs root, ip"]
fn default_budgets_and_distant_commits_lose_no_stop() {
    for mode in [Mode::Private, Mode::Public] {
        let network = Network::wan(&[("eu", "us", Wan::round_trip_millis(80))]);
        network.namespaces().add_address("eu", PUBLIC_IP);
        let origin = Origin { ip: PUBLIC_IP, ..LOCAL };
        Deployment::start(&network, &["eu-1", "us-1"], mode).replay(origin, origin);
    }
}

/// The starts come from nearby, because each would wait for a round trip.
#[test]
#[ignore = "needs root, ip"]
fn distant_member_is_credited_every_final_upload() {
    let network = Network::wan(&[("eu", "us", Wan::round_trip_millis(100))]);
    Deployment::start(&network, &["eu-1"], Mode::Private).replay(LOCAL, Origin { region: "us", ..LOCAL });
}
