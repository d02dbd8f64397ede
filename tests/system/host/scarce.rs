//! A host that is short of everything at once: descriptors, memory for sockets, and room on its disk.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tidings_testkit::binary::{binary, number};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::namespace::{self, Namespace};
use tidings_testkit::skipped::skipped;
use tidings_testkit::udp_client::{Announce, CONNECT_MAGIC, Client, head, leecher};
use tidings_testkit::wait::wait_until;

use super::{Started, answers, set, without_environment};

/// How long readiness may be wrong.
const WRONG: Duration = Duration::from_secs(5);
/// Threads of random clients.
const CLIENTS: u64 = 4;

/// A file system of 2 MiB.
struct SmallDisk(TempDir);

impl SmallDisk {
    fn mount() -> Self {
        let dir = TempDir::new().unwrap();
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", "size=2m", "tmpfs"]).arg(dir.path()).status();
        assert!(status.unwrap().success(), "a file system can be mounted");
        Self(dir)
    }

    /// Leaves no room at all.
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

/// A tracker in a namespace whose TCP sockets have 4 KiB each, with a limit on descriptors.
fn tracker(host: &Namespace, data: &Path) -> Started {
    for name in ["tcp_rmem", "tcp_wmem"] {
        host.enter(|| std::fs::write(format!("/proc/sys/net/ipv4/{name}"), "4096 4096 4096").unwrap());
    }
    let mut command = host.command(Path::new("sh"));
    command.args(["-c", "ulimit -n 256; exec \"$0\" \"$@\""]).arg(binary());
    without_environment(&mut command);
    let data = format!("node.data_dir={}", data.display());
    set(command.arg("serve"), &[&data, "node.snapshot_interval=1", "limits.http_idle=5"]);
    Started::spawn(command)
}

/// Does one thing that clients do, useful or not.
fn act(random: &mut StdRng, udp: SocketAddr, http: SocketAddr, open: &mut Vec<TcpStream>) {
    let announce = Announce { info_hash: [random.random_range(0..50); 20], ..leecher(random.random_range(1..2000)) };
    match random.random_range(0..6) {
        0 => {
            let socket = UdpSocket::bind((udp.ip(), 0)).unwrap();
            for _ in 0..random.random_range(1..2000) {
                // The kernel may have no room for it, so that it is lost.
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

/// Whether an announce by HTTP is answered.
fn announced(http: SocketAddr, port: u16) -> bool {
    let target = http::announce_target(&[9; 20], port, "");
    http::send(http, &format!("GET {target}"), "").is_ok_and(|reply| reply.contains(b"8:interval"))
}

/// Whether all sockets answer.
fn serves(addrs: &[SocketAddr]) -> bool {
    addrs.iter().all(|addr| answers(*addr) && announced(*addr, 7))
}

#[test]
fn a_host_without_descriptors_memory_and_disk_serves_and_says_the_truth() {
    const NAME: &str = "a_host_without_descriptors_memory_and_disk_serves_and_says_the_truth";
    if let Some(missing) = namespace::missing() {
        return skipped(NAME, &missing);
    }
    let time = Duration::from_secs(number("SCARCE_SECONDS", choose(12, 1800)));
    let disk = SmallDisk::mount();
    let host = Namespace::create();
    host.ip(&["link", "set", "lo", "up"]);
    let tracker = tracker(&host, disk.0.path());
    let addrs: Vec<SocketAddr> = ["127.0.0.1:6969", "[::1]:6969"].map(|addr| addr.parse().unwrap()).into();
    let ops = SocketAddr::from(([127, 0, 0, 1], 7070));
    let is_ready = || http::send(ops, "GET /readyz", "").is_ok_and(|reply| reply.status == 200);
    wait_until("the tracker is ready", || {
        assert!(tracker.is_alive(), "{}", tracker.log());
        host.enter(is_ready)
    });

    let (done, began) = (AtomicBool::new(false), Instant::now());
    let (mut longest, mut looks) = (Duration::ZERO, 0u64);
    scope(|scope| {
        for seed in 0..CLIENTS {
            let (host, addrs, done) = (&host, &addrs, &done);
            scope.spawn(move || {
                host.enter(|| {
                    let (mut random, mut open) = (StdRng::seed_from_u64(seed), Vec::new());
                    while !done.load(Relaxed) {
                        let addr = addrs[random.random_range(0..2)];
                        act(&mut random, addr, addr, &mut open);
                        sleep(Duration::from_millis(random.random_range(0..20)));
                    }
                });
            });
        }
        host.enter(|| {
            let (mut wrong_since, mut full) = (None, false);
            while began.elapsed() < time {
                looks += 1;
                // The disk is full for half of each minute, or of every four seconds in the quick form.
                let half = began.elapsed().as_millis() / choose(2_000, 30_000) % 2 == 1;
                if half != full {
                    if half {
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

    println!("{looks} looks in {time:?}, readiness was wrong for {longest:?} at most");
    let mut figures = Figures::default();
    host.enter(|| {
        wait_until("all sockets answer", || serves(&addrs));
        for addr in &addrs {
            let client = Client::new(*addr);
            assert!(client.announce(&leecher(1)).leechers > 0, "{addr}");
            assert_eq!(client.scrape(&[[1; 20]]).len(), 1, "{addr}");
            assert!(http::get(*addr, "/scrape?info_hash=aaaaaaaaaaaaaaaaaaaa").contains(b"5:files"), "{addr}");
        }
    });
    assert!(tracker.is_alive(), "{}", tracker.log());
    figures.within("readiness was wrong for at most", longest, WRONG);
    figures.verdict();
}
