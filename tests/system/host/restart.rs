//! Restarts by a service manager that keeps the sockets open, as systemd does with FileDescriptorStoreMax.

use std::fs;
use std::io::{ErrorKind, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use rustix::fs::fstat;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::load_report::Report;
use tidings_testkit::udp_client::{Client, HASH, leecher};
use tidings_testkit::wait::{DEADLINE, wait_until};

use super::{Started, after, own_address, set};

/// Keeps its own duplicates of sockets until it is asked to remove them.
struct Manager {
    dir: TempDir,
    notifications: UnixDatagram,
    /// Each with its name.
    kept: Vec<(String, OwnedFd)>,
}

impl Manager {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let notifications = UnixDatagram::bind(dir.path().join("notify")).unwrap();
        Self { dir, notifications, kept: Vec::new() }
    }

    /// Starts a tracker with the kept sockets, at most three, as sd_listen_fds(3) expects them: descriptors from 3 on, and
    /// variables. They get there as standard streams, so that no process of another test can inherit them.
    fn start(&self, settings: &[&str]) -> Started {
        assert!(self.kept.len() <= 3);
        let stream =
            |at: usize| self.kept.get(at).map_or_else(Stdio::null, |(_, socket)| socket.try_clone().unwrap().into());
        let dir = TempDir::new().unwrap();
        let log = dir.path().join("log");
        fs::write(&log, "").unwrap();
        // `exec` keeps the process id of the shell.
        let mut command = after("exec 3<&0 4<&1 5<&2 </dev/null >/dev/null 2>\"$LOG\"; export LISTEN_PID=$$");
        command.stdin(stream(0)).stdout(stream(1)).stderr(stream(2)).env("LOG", log);
        command.env("LISTEN_FDS", self.kept.len().to_string()).env("NOTIFY_SOCKET", self.dir.path().join("notify"));
        set(command.arg("serve"), &["announce.http=[]", "announce.threads=1", "ops.listen=off"]);
        Started::watch(set(&mut command, settings).spawn().unwrap(), dir)
    }

    /// Does what the notifications ask for until one says that clients are served.
    fn wait_until_ready(&mut self, tracker: &Started) {
        wait_until("the tracker is ready", || {
            assert!(tracker.is_alive(), "{}", tracker.log());
            std::iter::from_fn(|| self.receive()).any(|state| state.contains("READY=1"))
        });
    }

    /// The next notification, if there is one.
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

    /// Those of the kept sockets.
    fn addresses(&self) -> Vec<SocketAddr> {
        self.kept.iter().map(|(_, socket)| UdpSocket::from(socket.try_clone().unwrap()).local_addr().unwrap()).collect()
    }
}

fn listen(udp: &[SocketAddr]) -> String {
    let udp: Vec<String> = udp.iter().map(SocketAddr::to_string).collect();
    format!("announce.udp={udp:?}")
}

fn stop(mut tracker: Started) {
    tracker.signal(Signal::TERM);
    assert_eq!(tracker.wait().code(), Some(0), "{}", tracker.log());
}

#[test]
fn a_restart_loses_no_datagram() {
    let (mut manager, udp) = (Manager::new(), own_address(6972));
    let data = format!("node.data_dir={}", manager.dir.path().display());
    let settings = [&*listen(&[udp]), &data, "announce.threads=2"];
    let first = manager.start(&settings);
    manager.wait_until_ready(&first);
    assert_eq!(manager.addresses(), [udp; 2], "one for each thread");

    // On a busy machine a restart takes longer. The kernel has to keep all that arrives meanwhile.
    let (rate, peers, deadline) = choose((300, 10_000, "60s"), (20_000, 200_000, "10s"));
    let mut load = command(None);
    load.args(["load", "--json", "--mode", "open", "--duration", "12s", "--deadline", deadline, "--scrapes", "0"]);
    load.args(["--rate", &rate.to_string(), "--peers", &peers.to_string(), "--target", &format!("udp://{udp}")]);
    let load = load.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    thread::sleep(Duration::from_secs(5));
    stop(first);
    let second = manager.start(&settings);
    manager.wait_until_ready(&second);
    assert_eq!(manager.addresses(), [udp; 2]);

    let output = load.wait_with_output().unwrap();
    let report = Report::read(&output.stdout, &output.stderr);
    println!("{} answers; p99 of each second, in ms: {}", report.answers(), report.p99s());
    let mut figures = Figures::default();
    figures.none("datagrams lost by a restart", report.errors());
    figures.verdict();
    assert!(second.is_alive(), "{}", second.log());
}

/// A service manager that keeps the sockets of a tracker that has stopped.
fn after_a_stop(settings: &[&str]) -> Manager {
    let mut manager = Manager::new();
    let tracker = manager.start(settings);
    manager.wait_until_ready(&tracker);
    stop(tracker);
    manager
}

#[test]
fn fewer_threads_leave_no_socket_that_nothing_reads() {
    let mut manager = after_a_stop(&["announce.udp=[\"127.0.0.1:0\"]", "announce.threads=3"]);
    let udp = manager.addresses()[0];
    assert_eq!(manager.addresses(), [udp; 3]);

    let tracker = manager.start(&[&listen(&[udp])]);
    manager.wait_until_ready(&tracker);
    assert_eq!(manager.addresses(), [udp]);
    // The kernel chooses the socket by the port of the client.
    let clients: Vec<Client> = (0..64).map(|_| Client::new(udp)).collect();
    for (client, port) in clients.iter().zip(1..) {
        assert_eq!(client.announce(&leecher(port)).leechers, u32::from(port));
    }
}

#[test]
fn a_restart_can_change_the_addresses_of_a_port() {
    let mut manager = after_a_stop(&["announce.udp=[\"0.0.0.0:0\"]"]);
    let udp = SocketAddr::from(([127, 0, 0, 1], manager.addresses()[0].port()));
    let tracker = manager.start(&[&listen(&[udp])]);
    manager.wait_until_ready(&tracker);
    assert_eq!(manager.addresses(), [udp]);
    assert_eq!(Client::new(udp).announce(&leecher(1)).leechers, 1);
}

#[test]
fn a_start_that_has_to_wait_keeps_the_sockets() {
    let mut manager = after_a_stop(&["announce.udp=[\"127.0.0.1:0\"]"]);
    let udp = manager.addresses()[0];
    let obstacle = TcpListener::bind(own_address(0)).unwrap();
    let ops = format!("ops.listen={}", obstacle.local_addr().unwrap());

    let tracker = manager.start(&[&listen(&[udp]), &ops, "node.start_timeout=600"]);
    wait_until("the tracker waits", || tracker.log().contains("cannot start yet"));
    drop(obstacle);
    manager.wait_until_ready(&tracker);
    assert_eq!(Client::new(udp).announce(&leecher(1)).leechers, 1);
}

/// Their clients may have stopped at other nodes since.
#[test]
fn a_node_of_a_cluster_drops_announces_that_waited_for_it() {
    let data = TempDir::new().unwrap();
    let data_dir = format!("node.data_dir={}", data.path().display());
    let mut manager = Manager::new();
    let tracker = manager.start(&["announce.udp=[\"127.0.0.1:0\"]", "announce.http=[\"127.0.0.1:0\"]", &data_dir]);
    manager.wait_until_ready(&tracker);
    let [udp, tcp] = manager.addresses()[..] else { panic!("two sockets are kept") };
    let client = Client::new(udp);
    stop(tracker);
    client.socket.send(&leecher(1).bytes(client.id, 7)).unwrap();
    let mut waiting = TcpStream::connect(tcp).unwrap();
    waiting.set_read_timeout(Some(DEADLINE)).unwrap();
    write!(waiting, "GET {} HTTP/1.0\r\n\r\n", http::announce_target(&HASH, 3, "")).unwrap();

    let secret = format!("cluster.secret_file={}", data.path().join("secret").display());
    let [gossip, link] =
        [("gossip", 7071), ("link", 7072)].map(|(key, port)| format!("cluster.{key}={}", own_address(port)));
    let listen_http = format!("announce.http=[\"{tcp}\"]");
    let tracker = manager.start(&[&listen(&[udp]), &listen_http, &data_dir, &secret, &gossip, &link]);
    manager.wait_until_ready(&tracker);
    assert_eq!(waiting.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    assert_eq!(client.scrape(&[HASH]), [[0; 3]]);
    assert_eq!(client.announce(&leecher(2)).leechers, 1, "what comes later is served");
    wait_until("by HTTP, too", || http::announce(tcp, &HASH, 4, "").contains(b"10:incompletei2e"));
}
