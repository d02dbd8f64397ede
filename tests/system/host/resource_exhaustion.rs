//! Simultaneous exhaustion of file descriptors, socket memory and disk space.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tidings_testkit::binary::{binary, env_number};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::udp_client::{Announce, CONNECT_MAGIC, Client, head, leecher};
use tidings_testkit::wait::wait_until;

use super::{Process, responds, set, without_environment};

/// Maximum time that `/readyz` may disagree with the node's ability to serve.
const MAX_READINESS_MISMATCH: Duration = Duration::from_secs(5);
/// Number of client threads.
const CLIENTS: u64 = 4;

/// A file system of 2 MiB.
struct SmallDisk(TempDir);

impl SmallDisk {
    fn mount() -> Self {
        let dir = TempDir::new().unwrap();
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", "size=2m", "tmpfs"]).arg(dir.path()).status();
        assert!(status.unwrap().success(), "cannot mount a tmpfs");
        Self(dir)
    }

    fn fill(&self) {
        let mut file = std::fs::File::create(self.filler()).unwrap();
        while file.write_all(&[0; 4096]).is_ok() {}
    }

    fn empty(&self) {
        std::fs::remove_file(self.filler()).unwrap();
    }

    fn filler(&self) -> PathBuf {
        self.0.path().join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

/// Starts a tracker with 4 KiB TCP buffers and 256 file descriptors.
fn tracker(host: &Namespace, data: &Path) -> Process {
    for name in ["tcp_rmem", "tcp_wmem"] {
        host.enter(|| std::fs::write(format!("/proc/sys/net/ipv4/{name}"), "4096 4096 4096").unwrap());
    }
    let mut command = host.command(Path::new("sh"));
    command.args(["-c", "ulimit -n 256; exec \"$0\" \"$@\""]).arg(binary());
    without_environment(&mut command);
    let data = format!("node.data_dir={}", data.display());
    set(command.arg("serve"), &[&data, "node.snapshot_interval=1s", "limits.http_idle_timeout=5s"]);
    Process::spawn(command)
}

/// Performs one random client action, valid or not.
fn act(random: &mut StdRng, udp: SocketAddr, http: SocketAddr, open: &mut Vec<TcpStream>) {
    let announce = Announce { info_hash: [random.random_range(0..50); 20], ..leecher(random.random_range(1..2000)) };
    match random.random_range(0..6) {
        0 => {
            let socket = UdpSocket::bind((udp.ip(), 0)).unwrap();
            for _ in 0..random.random_range(1..2000) {
                // Drops are expected.
                let _ = socket.send_to(&head(CONNECT_MAGIC, 0, 1), udp);
            }
        }
        1 => {
            let mut noise = vec![0; random.random_range(0..1500)];
            random.fill(&mut noise[..]);
            let _ = UdpSocket::bind((udp.ip(), 0)).unwrap().send_to(&noise, udp);
        }
        2 => {
            let socket = UdpSocket::bind((udp.ip(), 0)).unwrap();
            let _ = socket.send_to(&announce.bytes(random.random(), 1), udp);
        }
        3 => open.extend(TcpStream::connect_timeout(&http, Duration::from_secs(1))),
        4 => {
            if let Ok(mut stream) = TcpStream::connect_timeout(&http, Duration::from_secs(1)) {
                let _ =
                    stream.write_all(&b"GET /announce?info_hash=%00 HTTP/1.1\r\n\r\n"[..random.random_range(1..40)]);
                let _ = stream.shutdown(Shutdown::Write);
                stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
                let _ = stream.read(&mut [0; 64]);
            }
        }
        _ => _ = announced(http, announce.port),
    }
    if open.len() > 200 || random.random_bool(0.01) {
        open.clear();
    }
}

/// Whether an HTTP announce succeeds.
fn announced(http: SocketAddr, port: u16) -> bool {
    let target = http::announce_target(&[9; 20], port, "");
    http::send(http, &format!("GET {target}"), "").is_ok_and(|reply| reply.contains(b"8:interval"))
}

/// Whether every address serves both UDP and HTTP.
fn serves(addrs: &[SocketAddr]) -> bool {
    addrs.iter().all(|addr| responds(*addr) && announced(*addr, 7))
}

#[test]
#[ignore = "needs root, ip, mount"]
fn readiness_stays_accurate_under_exhaustion() {
    let time = Duration::from_secs(env_number("EXHAUSTION_SECONDS", choose(12, 1800)));
    let disk = SmallDisk::mount();
    let host = Namespace::create();
    host.ip(&["link", "set", "lo", "up"]);
    let tracker = tracker(&host, disk.0.path());
    let addrs: Vec<SocketAddr> = ["127.0.0.1:6969", "[::1]:6969"].map(|addr| addr.parse().unwrap()).into();
    let admin = SocketAddr::from(([127, 0, 0, 1], 7070));
    let is_ready = || http::send(admin, "GET /readyz", "").is_ok_and(|reply| reply.status == 200);
    wait_until("the tracker is ready", || {
        assert!(tracker.is_alive(), "{}", tracker.log());
        host.enter(is_ready)
    });

    let done = AtomicBool::new(false);
    let began = Instant::now();
    let mut longest = Duration::ZERO;
    let mut samples = 0u64;
    let mut disk_fills = 0;
    scope(|scope| {
        for seed in 0..CLIENTS {
            let host = &host;
            let addrs = &addrs;
            let done = &done;
            scope.spawn(move || {
                host.enter(|| {
                    let mut random = StdRng::seed_from_u64(seed);
                    let mut open = Vec::new();
                    while !done.load(Relaxed) {
                        let addr = addrs[random.random_range(0..2)];
                        act(&mut random, addr, addr, &mut open);
                        sleep(Duration::from_millis(random.random_range(0..20)));
                    }
                });
            });
        }
        host.enter(|| {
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
                        disk.empty()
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
        done.store(true, Relaxed);
    });

    assert!(samples > 0 && disk_fills > 0, "the disk was never full while sampling");
    println!("{samples} samples in {time:?}; longest readiness mismatch: {longest:?}");
    let mut figures = Figures::default();
    host.enter(|| {
        wait_until("all listeners respond", || serves(&addrs));
        for addr in &addrs {
            let client = Client::new(*addr);
            assert!(client.announce(&leecher(1)).leechers > 0, "{addr}");
            assert_eq!(client.scrape(&[[1; 20]]).len(), 1, "{addr}");
            assert!(http::get(*addr, "/scrape?info_hash=aaaaaaaaaaaaaaaaaaaa").contains(b"5:files"), "{addr}");
        }
    });
    assert!(tracker.is_alive(), "{}", tracker.log());
    figures.within("longest readiness mismatch", longest, MAX_READINESS_MISMATCH);
    figures.assert_passed();
}
