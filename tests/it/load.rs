//! `tidings load` against an in-process mock tracker.

use std::collections::{HashMap, HashSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;
use tidings_protocol::udp::{
    ConnectionId, Request, parse_request, write_announce, write_connect, write_error, write_scrape, write_scrape_entry,
};
use tidings_protocol::{Counts, Event, TrackerMessage};
use tidings_testkit::binary::command;
use tidings_testkit::load_report::interrupt;
use tidings_testkit::route::free_udp_addr;
use tidings_testkit::wait::wait_until;

type Swarms = HashMap<[u8; 20], HashMap<SocketAddr, bool>>;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// Drops every tenth announce without applying it.
    DropsTenth,
    /// Forgets every fourth peer.
    ForgetsFourth,
    /// Rejects announces.
    Rejects,
    /// The last byte of each announce reply is missing.
    Truncates,
    /// Sleeps for 400 ms once, after 100 announces.
    Stalls,
    /// Responds only to connects.
    Mute,
}

/// A UDP tracker running on its own thread.
struct Tracker {
    addr: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<(Swarms, usize)>,
}

impl Tracker {
    fn start(fault: Fault) -> Self {
        Self::start_at("127.0.0.1:0", fault)
    }

    fn start_at(addr: &str, fault: Fault) -> Self {
        let socket = UdpSocket::bind(addr).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        let addr = socket.local_addr().unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || serve(&socket, fault, &stopped));
        Self { addr, stop, thread }
    }

    /// Returns the swarms and the number of connect requests.
    fn stop(self) -> (Swarms, usize) {
        self.stop.store(true, Relaxed);
        self.thread.join().unwrap()
    }
}

fn serve(socket: &UdpSocket, fault: Fault, stop: &AtomicBool) -> (Swarms, usize) {
    let mut swarms = Swarms::new();
    let mut connects = 0;
    let mut announces = 0u32;
    let mut buffer = [0; 2048];
    while !stop.load(Relaxed) {
        let Ok((len, from)) = socket.recv_from(&mut buffer) else { continue };
        let mut out = Vec::new();
        match parse_request(&buffer[..len]).expect("malformed request") {
            Request::Connect { transaction_id } => {
                connects += 1;
                write_connect(&mut out, transaction_id, ConnectionId(u64::from(from.port())));
            }
            Request::Announce(a) => {
                assert_eq!(a.connection_id.0, u64::from(from.port()), "connection ID of another socket");
                announces += 1;
                let peer = SocketAddr::new(from.ip(), a.port);
                match fault {
                    Fault::Mute => continue,
                    Fault::DropsTenth if announces.is_multiple_of(10) => continue,
                    Fault::Stalls if announces == 100 => std::thread::sleep(Duration::from_millis(400)),
                    _ => {}
                }
                let swarm = swarms.entry(a.info_hash.0).or_default();
                if a.event == Event::Stopped {
                    swarm.remove(&peer);
                } else if !(fault == Fault::ForgetsFourth && announces.is_multiple_of(4)) {
                    swarm.insert(peer, a.is_seeder());
                }
                if fault == Fault::Rejects {
                    write_error(&mut out, a.transaction_id, TrackerMessage::Overloaded, 100);
                } else {
                    write_announce(&mut out, a.transaction_id, 1800, &counts(swarm));
                    let want = usize::try_from(a.num_want).unwrap_or(50).min(60);
                    for peer in swarm.keys().filter(|other| **other != peer).take(want) {
                        match peer.ip() {
                            std::net::IpAddr::V4(ip) => out.extend(ip.octets()),
                            std::net::IpAddr::V6(ip) => out.extend(ip.octets()),
                        }
                        out.extend(peer.port().to_be_bytes());
                    }
                    if fault == Fault::Truncates {
                        out.pop();
                    }
                }
            }
            Request::Scrape { .. } if fault == Fault::Mute => continue,
            Request::Scrape { transaction_id, info_hashes, .. } => {
                write_scrape(&mut out, transaction_id);
                for hash in info_hashes {
                    write_scrape_entry(&mut out, &swarms.get(hash).map(counts).unwrap_or_default());
                }
            }
        }
        socket.send_to(&out, from).unwrap();
    }
    (swarms, connects)
}

fn counts(swarm: &HashMap<SocketAddr, bool>) -> Counts {
    let seeders = swarm.values().filter(|seeder| **seeder).count() as u32;
    Counts { seeders, leechers: swarm.len() as u32 - seeders, ..Counts::default() }
}

/// Runs a load of the [`SMALL`] population, asserts its exit code, and returns its report.
#[track_caller]
fn load(tracker: &Tracker, args: &str, code: i32) -> Value {
    load_at(&format!("udp://{}", tracker.addr), &format!("{SMALL} {args}"), code)
}

#[track_caller]
fn load_at(target: &str, args: &str, code: i32) -> Value {
    let output =
        command(None).args(["load", "--json", "--target", target]).args(args.split_whitespace()).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

const SMALL: &str = "--sources 8 --swarms 100 --peers 1000";

#[test]
fn verify_finds_all_filled_peers() {
    let tracker = Tracker::start(Fault::None);
    let json = load(&tracker, "--workers 2 --fill --duration 0s --verify --max-loss 0", 0);
    assert_eq!(json["fill"]["announce"]["responses"], 1000);
    assert_eq!(json["verify"]["recall"]["known"], 1000);
    assert_eq!(json["verify"]["recall"]["extra"], 0, "the observer does not count itself");
    assert_eq!(json["verify"]["recall"]["sample"]["percent"], 100.0);
    assert_eq!(json["verify"]["recall"]["sample"]["unexpected"], 0);

    // A later run finds the same peers only with the same seed.
    let again = load(&tracker, "--verify", 0);
    assert_eq!(again["verify"]["recall"]["percent"], 100.0);
    let other = load(&tracker, "--verify --seed 2", 1);
    assert_eq!(other["verify"]["recall"]["known"], 0);

    let (mut swarms, _) = tracker.stop();
    swarms.retain(|_, peers| !peers.is_empty());
    let peers: HashSet<_> = swarms.values().flat_map(HashMap::keys).collect();
    let addresses: HashSet<_> = peers.iter().map(|peer| peer.ip()).collect();
    assert_eq!((swarms.len(), peers.len(), addresses.len()), (100, 1000, 8));
}

#[test]
fn verify_matches_after_mixed_load() {
    let tracker = Tracker::start(Fault::None);
    let json = load(&tracker, "--fill --duration 2s --verify", 0);
    let load = &json["load"];
    assert!(load["announce"]["responses"].as_u64().unwrap() > 0 && load["scrape"]["responses"].as_u64().unwrap() > 0);
    assert!(load["announce"]["p50_us"].as_f64().unwrap() > 0.0);
    let recall = &json["verify"]["recall"];
    assert_eq!((&recall["percent"], &recall["extra"]), (&100.0.into(), &0.into()));
    assert!(recall["expected"].as_u64().unwrap() < 1000, "some have stopped");
    assert_eq!(tracker.stop().1, 8, "one connect per source");
}

fn start_load(tracker: &Tracker, args: &str) -> Child {
    let args = format!("load --json --target udp://{} {SMALL} {args}", tracker.addr);
    command(None).args(args.split_whitespace()).stdout(Stdio::piped()).spawn().unwrap()
}

/// Waits for a successful exit and parses the report.
fn report(mut load: Child) -> Value {
    wait_until("the load ends", || load.try_wait().unwrap().is_some());
    let output = load.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", output.status);
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn interrupt_still_verifies_and_reports() {
    for mode in ["closed", "open --rate 500"] {
        let tracker = Tracker::start(Fault::None);
        let load = start_load(&tracker, &format!("--mode {mode} --fill --duration 5m --verify --max-loss 0"));
        interrupt(&load);
        let json = report(load);
        assert!(json["load"]["seconds"].as_f64().unwrap() < 300.0, "{json}");
        assert!(json["verify"]["recall"]["known"].as_u64().unwrap() > 0, "{json}");
    }
}

#[test]
fn second_interrupt_exits_without_report() {
    let tracker = Tracker::start(Fault::None);
    let mut load = start_load(&tracker, "--duration 5m --verify --verify-after 5m");
    // Signals sent in quick succession may coalesce.
    wait_until("the run ends", || {
        interrupt(&load);
        load.try_wait().unwrap().is_some()
    });
    let output = load.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0));
}

#[test]
fn verify_within_waits_until_its_timeout() {
    let tracker = Tracker::start(Fault::None);
    let waiting = start_load(&tracker, &format!("--verify-at udp://{} --verify-within 5m", tracker.addr));
    let json = load(&tracker, "--verify --verify-within 1s", 1);
    assert_eq!(json["verify"]["recall"]["known"], 0);
    load(&tracker, "--fill --duration 0s", 0);
    assert_eq!(report(waiting)["verify"]["recall_at"][format!("udp://{}", tracker.addr)]["known"], 1000);
}

#[test]
fn connect_each_connects_before_every_announce() {
    let tracker = Tracker::start(Fault::None);
    let json = load(&tracker, "--connect-each --fill --duration 0s", 0);
    assert_eq!(json["fill"]["connect"]["responses"], 1000);
}

#[test]
fn ipv6_peers_differ_by_port() {
    let tracker = Tracker::start_at("[::1]:0", Fault::None);
    let json = load(&tracker, "--fill --duration 0s --verify", 0);
    assert_eq!(json["verify"]["recall"]["sample"]["percent"], 100.0);
}

#[test]
#[ignore = "slow"]
fn loss_is_counted_and_fill_retries() {
    let tracker = Tracker::start(Fault::DropsTenth);
    let json = load(&tracker, "--fill --duration 0s --timeout 2s", 0);
    // Every tenth of 1,111 announces is dropped, retries included.
    let fill = &json["fill"];
    assert!(fill["announce"]["responses"] == 1000 && fill["lost"] == 111, "{fill}");
    load(&tracker, "--duration 1s --timeout 2s --max-loss 1", 1);
}

#[test]
fn verify_detects_lost_peers() {
    let tracker = Tracker::start(Fault::ForgetsFourth);
    let json = load(&tracker, "--fill --duration 0s --verify", 1);
    assert_eq!(json["verify"]["recall"]["known"], 750);
    load(&tracker, "--verify --min-known 70", 0);
}

#[test]
fn errors_and_malformed_replies_fail_the_run() {
    for (fault, counter, text) in
        [(Fault::Rejects, "errors", "overloaded"), (Fault::Truncates, "malformed", "announce")]
    {
        let tracker = Tracker::start(fault);
        let json = load(&tracker, "--duration 1s --scrapes 0 --timeout 1s", 1);
        assert!(json["load"][counter]["count"].as_u64().unwrap() > 0, "{json}");
        assert!(json["load"][counter]["messages"][0].as_str().unwrap().contains(text));
        assert_eq!(json["load"]["announce"]["responses"], 0);
    }
}

#[test]
fn open_loop_keeps_rate_through_stall() {
    let tracker = Tracker::start(Fault::Stalls);
    let args = "--mode open --rate 500 --arrivals constant --duration 2s --scrapes 0";
    let json = load(&tracker, args, 0);
    let load = &json["load"];
    let responses = load["announce"]["responses"].as_u64().unwrap();
    assert!((999..=1000).contains(&responses), "{responses}");
    // A stall of 400 ms in 2 s delays one response in five, by 200 ms on average; a closed loop would see only a few.
    let p90 = load["announce"]["p90_us"].as_f64().unwrap();
    assert!(p90 >= 100_000.0, "{p90}");
}

#[test]
fn retries_recover_dropped_requests() {
    let tracker = Tracker::start(Fault::DropsTenth);
    let args = "--attempts 5 --timeout 2s --mode open --rate 200 --duration 2s";
    let json = load(&tracker, args, 0);
    let load = &json["load"];
    assert_eq!(load["lost"], 0);
    assert!(load["retries"].as_u64().unwrap() > 0);
}

#[test]
fn failover_from_silent_target_loses_nothing() {
    let tracker = Tracker::start(Fault::None);
    let mute = Tracker::start(Fault::Mute);
    let args = format!(
        "--target udp://{} --failover --timeout 2s --mode open --rate 500 --duration 2s --verify-at udp://{}",
        mute.addr, tracker.addr
    );
    let json = load(&tracker, &args, 0);
    let load = &json["load"];
    assert_eq!((&load["lost"], &load["unsent"]), (&0.into(), &0.into()));
    assert!(load["retries"].as_u64().unwrap() > 0);
    let timeline = load["timeline"].as_array().unwrap();
    let sum = |name: &str| timeline.iter().map(|row| row[name].as_u64().unwrap()).sum::<u64>();
    assert_eq!((sum("responses"), sum("errors")), (load["requests"]["responses"].as_u64().unwrap(), 0), "{timeline:?}");
    // The timeout is attributed to the second for which the request was scheduled.
    assert!(timeline[0]["max_us"].as_u64().unwrap() >= 1_900_000, "{timeline:?}");
    let recall = &json["verify"]["recall_at"][format!("udp://{}", tracker.addr)];
    assert_eq!(
        (&recall["percent"], &recall["extra"], &recall["sample"]["missing"]),
        (&100.0.into(), &0.into(), &0.into())
    );
}

#[test]
fn verify_at_checks_every_swarm() {
    let tracker = Tracker::start(Fault::ForgetsFourth);
    let args = format!("--fill --duration 0s --verify-at udp://{} --numwant 60 --distribution uniform", tracker.addr);
    let json = load(&tracker, &args, 1);
    let recall = &json["verify"]["recall_at"][format!("udp://{}", tracker.addr)];
    assert_eq!((&recall["known"], &recall["sample"]["swarms"]), (&750.into(), &100.into()));
    assert!(recall["sample"]["missing"].as_u64().unwrap() > 200, "{recall}");
}

#[test]
fn accepts_http_responses_delimited_by_eof() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = format!("http://{}/announce", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            // The generator sends each request in a single write.
            if stream.read(&mut [0; 4096]).unwrap() > 0 {
                stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nd8:intervali1800e5:peers0:e").unwrap();
            }
        }
    });
    let json = load_at(&target, "--sources 8 --duration 300ms --scrapes 0 --timeout 10s --max-loss 0", 0);
    assert_eq!(json["load"]["lost"], 0);
}

#[test]
fn reports_unreachable_tracker() {
    let addr = free_udp_addr();
    let args = format!("load --target udp://{addr} --duration 100ms --timeout 100ms --fill");
    let (code, _, errors) = crate::cli::run(&Vec::from_iter(args.split(' ')), &[]);
    assert!(code == 1 && errors.contains("is the tracker running"), "{errors}");
}
