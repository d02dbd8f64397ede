//! Simultaneous exhaustion of file descriptors, socket memory and disk space.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::RngExt;
use tempfile::TempDir;
use tidings_testkit::binary::{binary, env_number};
use tidings_testkit::disk::Disk;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::hostile::Forge;
use tidings_testkit::hostile::http::malformed_request;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::{CONNECT, CONNECT_MAGIC, Client, head, leecher};
use tidings_testkit::wait::wait_until;
use tidings_testkit::{http, traffic};

use super::{responds, without_environment};

/// Maximum time that `/readyz` may disagree with the node's ability to serve.
const MAX_READINESS_MISMATCH: Duration = Duration::from_secs(5);
/// Number of client threads.
const CLIENTS: u64 = 4;

/// Starts a tracker with 4 KiB TCP buffers and 256 file descriptors.
fn tracker(host: &Namespace, data: &Path) -> Process {
    for name in ["tcp_rmem", "tcp_wmem"] {
        host.enter(|| std::fs::write(format!("/proc/sys/net/ipv4/{name}"), "4096 4096 4096").unwrap());
    }
    let mut command = host.command(Path::new("sh"));
    command.args(["-c", "ulimit -n 256; exec \"$0\" \"$@\""]).arg(binary());
    without_environment(&mut command);
    let data = format!("node.data_dir={}", data.display());
    command.arg("serve").settings([&data, "node.snapshot_interval=1s", "limits.http_idle_timeout=5s"]);
    Process::spawn(command)
}

/// Performs one random client action, valid or not.
fn act(forge: &mut Forge, addr: SocketAddr, open: &mut Vec<TcpStream>) {
    let route = Route::to(addr).timeout(Duration::from_secs(1));
    match forge.rng.random_range(0..6) {
        0 => {
            let socket = route.udp().unwrap();
            for _ in 0..forge.rng.random_range(1..2000) {
                // Drops are expected.
                let _ = socket.send(&head(CONNECT_MAGIC, CONNECT, 1));
            }
        }
        1 | 2 => _ = route.udp().unwrap().send(&forge.datagram(0)),
        3 => open.extend(route.tcp()),
        4 => {
            if let Ok(mut stream) = route.tcp() {
                let _ = stream.write_all(&malformed_request(forge));
                let _ = stream.shutdown(Shutdown::Write);
                let _ = stream.read(&mut [0; 64]);
            }
        }
        _ => _ = announced(addr, forge.rng.random_range(1..2000)),
    }
    if open.len() > 200 || forge.rng.random_bool(0.01) {
        open.clear();
    }
}

/// Whether an HTTP announce succeeds.
fn announced(http: SocketAddr, port: u16) -> bool {
    let target = http::announce_target(&[9; 20], port, "");
    http::try_get(http, &target).is_ok_and(|reply| reply.contains(b"8:interval"))
}

/// Whether every address serves both UDP and HTTP.
fn serves(addrs: &[SocketAddr]) -> bool {
    addrs.iter().all(|addr| responds(*addr) && announced(*addr, 7))
}

#[test]
#[ignore = "needs root, ip, mount"]
fn readiness_stays_accurate_under_exhaustion() {
    let time = Duration::from_secs(env_number("EXHAUSTION_SECONDS", choose(12, 1800)));
    let dir = TempDir::new().unwrap();
    let disk = Disk::tmpfs(dir.path().join("data"), 2 << 20);
    let host = Namespace::with_loopback();
    let tracker = tracker(&host, disk.path());
    let addrs: Vec<SocketAddr> = ["127.0.0.1:6969", "[::1]:6969"].map(|addr| addr.parse().unwrap()).into();
    let admin = SocketAddr::from(([127, 0, 0, 1], 7070));
    let is_ready = || http::is_ok(admin, "/readyz");
    tracker.wait_until("the tracker is ready", || host.enter(is_ready));

    let began = Instant::now();
    let mut longest = Duration::ZERO;
    let mut samples = 0u64;
    let mut disk_fills = 0;
    let client = |seed| {
        let mut forge = Forge::new(seed);
        let mut open = Vec::new();
        let addr = addrs[seed as usize % addrs.len()];
        move || act(&mut forge, addr, &mut open)
    };
    host.enter(|| {
        traffic::beside(Duration::from_millis(10), (0..CLIENTS).map(client), || {
            let mut wrong_since = None;
            let mut full = false;
            while began.elapsed() < time {
                samples += 1;
                // The disk is full for half of each minute, or of every four seconds in the quick form.
                let half = began.elapsed().as_millis() / choose(2_000, 30_000) % 2 == 1;
                if half != full {
                    wait_until("readiness is accurate in this phase", || is_ready() == serves(&addrs));
                    if half {
                        disk_fills += 1;
                        disk.fill()
                    } else {
                        disk.free()
                    }
                    full = half;
                }
                let right = is_ready() == serves(&addrs);
                let since = *wrong_since.get_or_insert_with(Instant::now);
                if right {
                    wrong_since = None;
                } else {
                    longest = longest.max(since.elapsed());
                }
                sleep(Duration::from_millis(100));
            }
        });
    });

    assert!(samples > 0 && disk_fills > 0, "the disk was never full while sampling");
    println!("{samples} samples in {time:?}; longest readiness mismatch: {longest:?}");
    let mut figures = Figures::default();
    host.enter(|| {
        wait_until("all listeners respond", || serves(&addrs));
        for addr in &addrs {
            let client = Client::new(*addr);
            assert!(client.announce(&leecher(1001)).leechers > 0, "{addr}");
            assert_eq!(client.scrape(&[[1; 20]]).len(), 1, "{addr}");
            assert!(http::get(*addr, "/scrape?info_hash=aaaaaaaaaaaaaaaaaaaa").contains(b"5:files"), "{addr}");
        }
    });
    assert!(tracker.is_alive(), "{}", tracker.log());
    figures.within("longest readiness mismatch", longest, MAX_READINESS_MISMATCH);
    figures.assert_passed();
}
