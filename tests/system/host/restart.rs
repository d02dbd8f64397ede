//! Restarts with sockets preserved in systemd's file descriptor store.

use std::fs::File;
use std::io::{IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use rustix::fs::fstat;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tempfile::TempDir;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::load::Load;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::udp_client::{Client, HASH, leecher};
use tidings_testkit::wait::{WAIT_TIMEOUT, wait_until};

use super::{shell_command, unique_address};

/// A mock service manager with a file descriptor store.
struct Manager {
    dir: TempDir,
    notifications: UnixDatagram,
    /// Stored sockets with their `FDNAME`.
    kept: Vec<(String, OwnedFd)>,
}

impl Manager {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let notifications = UnixDatagram::bind(dir.path().join("notify")).unwrap();
        Self { dir, notifications, kept: Vec::new() }
    }

    /// Starts a tracker with up to three stored sockets, as specified in sd_listen_fds(3). They are passed as standard
    /// streams and renumbered by the shell, so that other tests' processes cannot inherit them.
    fn start(&self, settings: &[&str]) -> Process {
        assert!(self.kept.len() <= 3);
        let stream =
            |at: usize| self.kept.get(at).map_or_else(Stdio::null, |(_, socket)| socket.try_clone().unwrap().into());
        let log = tempfile::NamedTempFile::new_in(&self.dir).unwrap().keep().unwrap().1;
        // `exec` keeps the process id of the shell.
        let mut command = shell_command("exec 3<&0 4<&1 5<&2 </dev/null >/dev/null 2>\"$LOG\"; export LISTEN_PID=$$");
        command.stdin(stream(0)).stdout(stream(1)).stderr(stream(2)).env("LOG", &log);
        command.env("LISTEN_FDS", self.kept.len().to_string()).env("NOTIFY_SOCKET", self.dir.path().join("notify"));
        command.arg("serve").settings(["announce.http_listen=[]", "announce.threads=1", "admin.listen=off"]);
        Process::adopt("the tracker", command.settings(settings).spawn().unwrap(), File::open(log).unwrap())
    }

    /// Handles notifications until `READY=1`.
    fn wait_until_ready(&mut self, tracker: &Process) {
        tracker.wait_until("the tracker is ready", || {
            std::iter::from_fn(|| self.receive()).any(|state| state.contains("READY=1"))
        });
    }

    /// Handles and returns the next pending notification.
    fn receive(&mut self) -> Option<String> {
        let mut bytes = [0; 4096];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(253))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
        let received = recvmsg(&self.notifications, &mut [IoSliceMut::new(&mut bytes)], &mut ancillary, flags).ok()?;
        let state = String::from_utf8_lossy(&bytes[..received.bytes]).into_owned();
        let name = state.lines().find_map(|line| line.strip_prefix("FDNAME=")).unwrap_or("stored");
        if state.contains("FDSTOREREMOVE=1") {
            self.kept.retain(|(of, _)| of != name);
        }
        for message in ancillary.drain() {
            let RecvAncillaryMessage::ScmRights(passed) = message else { continue };
            for socket in passed.filter(|_| state.contains("FDSTORE=1")) {
                let inode = |socket| fstat(socket).unwrap().st_ino;
                if self.kept.iter().all(|(_, kept)| inode(kept) != inode(&socket)) {
                    self.kept.push((name.to_owned(), socket));
                }
            }
        }
        Some(state)
    }

    /// Local addresses of the stored sockets.
    fn addresses(&self) -> Vec<SocketAddr> {
        self.kept.iter().map(|(_, socket)| UdpSocket::from(socket.try_clone().unwrap()).local_addr().unwrap()).collect()
    }
}

fn listen(udp: &[SocketAddr]) -> String {
    let udp: Vec<String> = udp.iter().map(SocketAddr::to_string).collect();
    format!("announce.udp_listen={udp:?}")
}

#[test]
#[ignore = "slow"]
fn restart_loses_no_datagrams() {
    let mut manager = Manager::new();
    let udp = unique_address(6972);
    let data = format!("node.data_dir={}", manager.dir.path().display());
    let settings = [&*listen(&[udp]), &data, "announce.threads=2"];
    let first = manager.start(&settings);
    manager.wait_until_ready(&first);
    assert_eq!(manager.addresses(), [udp; 2], "one for each thread");

    // Requests are not retried, so the kernel must queue everything that arrives during the restart.
    let (rate, peers) = choose((300, 10_000), (20_000, 200_000));
    let args = format!("--mode open --duration 12s --timeout 10s --scrapes 0 --rate {rate} --peers {peers}");
    let mut load = Load::udp(None, udp, &args);
    thread::sleep(Duration::from_secs(5));
    first.shut_down();
    let second = manager.start(&settings);
    manager.wait_until_ready(&second);
    assert_eq!(manager.addresses(), [udp; 2]);
    assert!(load.is_running(), "the load ended before the restart completed");

    let report = load.expect_success();
    println!("{} responses; p99 of each second, in ms: {}", report.responses(), report.p99_timeline());
    let mut figures = Figures::default();
    figures.zero("datagrams lost by a restart", report.errors());
    figures.assert_passed();
    assert!(second.is_alive(), "{}", second.log());
}

/// Starts and stops a tracker, leaving its sockets in the returned manager.
fn start_and_stop(settings: &[&str]) -> Manager {
    let mut manager = Manager::new();
    let tracker = manager.start(settings);
    manager.wait_until_ready(&tracker);
    tracker.shut_down();
    manager
}

#[test]
#[ignore = "slow"]
fn fewer_threads_close_surplus_sockets() {
    let mut manager = start_and_stop(&["announce.udp_listen=[\"127.0.0.1:0\"]", "announce.threads=3"]);
    let udp = manager.addresses()[0];
    assert_eq!(manager.addresses(), [udp; 3]);

    let tracker = manager.start(&[&listen(&[udp])]);
    manager.wait_until_ready(&tracker);
    assert_eq!(manager.addresses(), [udp]);
    // SO_REUSEPORT picks the socket by the client's port.
    let clients: Vec<Client> = (0..64).map(|_| Client::new(udp)).collect();
    for (client, count) in clients.iter().zip(1..) {
        assert_eq!(client.announce(&leecher(1000 + count)).leechers, u32::from(count));
    }
}

#[test]
#[ignore = "slow"]
fn restart_can_change_listen_address() {
    let mut manager = start_and_stop(&["announce.udp_listen=[\"0.0.0.0:0\"]"]);
    let udp = SocketAddr::from(([127, 0, 0, 1], manager.addresses()[0].port()));
    let tracker = manager.start(&[&listen(&[udp])]);
    manager.wait_until_ready(&tracker);
    assert_eq!(manager.addresses(), [udp]);
    assert_eq!(Client::new(udp).announce(&leecher(1001)).leechers, 1);
}

#[test]
#[ignore = "slow"]
fn startup_retry_keeps_sockets() {
    let mut manager = start_and_stop(&["announce.udp_listen=[\"127.0.0.1:0\"]"]);
    let udp = manager.addresses()[0];
    let obstacle = TcpListener::bind(unique_address(0)).unwrap();
    let admin = format!("admin.listen={}", obstacle.local_addr().unwrap());

    let tracker = manager.start(&[&listen(&[udp]), &admin, "node.startup_timeout=600s"]);
    wait_until("the tracker waits", || tracker.log().contains("cannot start yet"));
    drop(obstacle);
    manager.wait_until_ready(&tracker);
    assert_eq!(Client::new(udp).announce(&leecher(1001)).leechers, 1);
}

/// `cluster::late_requests` checks that such a datagram cannot override a newer announce.
#[test]
#[ignore = "slow"]
fn cluster_node_answers_announces_queued_during_restart() {
    let data = TempDir::new().unwrap();
    let data_dir = format!("node.data_dir={}", data.path().display());
    let mut manager = Manager::new();
    let tracker =
        manager.start(&["announce.udp_listen=[\"127.0.0.1:0\"]", "announce.http_listen=[\"127.0.0.1:0\"]", &data_dir]);
    manager.wait_until_ready(&tracker);
    let [udp, tcp] = manager.addresses()[..] else { panic!("two sockets are kept") };
    let client = Client::new(udp);
    tracker.shut_down();
    client.socket.send(&leecher(1001).bytes(client.id, 7)).unwrap();
    let mut waiting = TcpStream::connect(tcp).unwrap();
    waiting.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    write!(waiting, "GET {} HTTP/1.0\r\n\r\n", http::announce_target(&HASH, 3, "")).unwrap();

    let secret = format!("cluster.secret_file={}", data.path().join("secret").display());
    let [gossip, link] = [("gossip_listen", 7071), ("rpc_listen", 7072)]
        .map(|(key, port)| format!("cluster.{key}={}", unique_address(port)));
    let listen_http = format!("announce.http_listen=[\"{tcp}\"]");
    let tracker = manager.start(&[&listen(&[udp]), &listen_http, &data_dir, &secret, &gossip, &link]);
    manager.wait_until_ready(&tracker);
    let mut reply = Vec::new();
    waiting.read_to_end(&mut reply).unwrap();
    assert!(http::Reply::parse(&reply).unwrap().contains(b"8:intervali"));
    client.socket.recv(&mut [0; 1500]).expect("the datagram is answered");
    assert_eq!(client.scrape(&[HASH]), [[0, 0, 2]]);
}
