//! Interaction with the operating system: resource limits, networking, signals and systemd.

mod canary;
mod descriptors;
mod disk;
mod doctor;
mod families;
mod mtu;
mod network_loss;
mod output;
mod per_host_limits;
mod resource_exhaustion;
mod restart;
mod startup_retry;
mod systemd;

use std::cell::RefCell;
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tidings_testkit::binary::binary;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::udp_client::CONNECT_MAGIC;
use tidings_testkit::wait::wait_for;

/// Settings that avoid port conflicts between concurrent trackers.
const EPHEMERAL_PORTS: [&str; 3] =
    ["announce.udp_listen=[\"127.0.0.1:0\"]", "announce.http_listen=[\"127.0.0.1:0\"]", "admin.listen=off"];

/// Runs the binary in a clean environment, after the shell command `first`.
fn shell_command(first: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("{first}; exec \"$0\" \"$@\"")).arg(binary());
    without_environment(&mut command);
    command
}

fn without_environment(command: &mut Command) {
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).stdin(Stdio::null());
}

/// Adds a `--set` flag for each setting.
fn set<'c>(command: &'c mut Command, settings: &[&str]) -> &'c mut Command {
    settings.iter().fold(command, |command, setting| command.args(["--set", setting]))
}

fn code_and_stderr(output: &Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Returns a loopback address unique to this process, for trackers that cannot report an ephemeral port.
fn unique_address(port: u16) -> SocketAddr {
    let [.., a, b] = std::process::id().to_be_bytes();
    (Ipv4Addr::new(127, 87, a, b), port).into()
}

/// Connects a UDP socket, letting the kernel choose the source address.
fn connected(tracker: SocketAddr) -> io::Result<UdpSocket> {
    let everywhere: IpAddr =
        if tracker.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((everywhere, 0))?;
    socket.connect(tracker)?;
    Ok(socket)
}

/// Whether the tracker responds to a UDP connect request.
fn responds(tracker: SocketAddr) -> bool {
    let connect = || {
        let socket = connected(tracker)?;
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        socket.send(&[&CONNECT_MAGIC.to_be_bytes()[..], &[0; 8]].concat())?;
        socket.recv(&mut [0; 16])
    };
    connect().is_ok()
}

/// A child process that, unlike `TrackerProcess`, need not start successfully. Killed on drop.
struct Process {
    child: RefCell<Child>,
    /// Holds the standard error log.
    dir: TempDir,
}

impl Process {
    fn spawn(mut command: Command) -> Self {
        let dir = TempDir::new().unwrap();
        let log = File::create(dir.path().join("log")).unwrap();
        Self::from_child(command.stdout(Stdio::null()).stderr(log).spawn().unwrap(), dir)
    }

    fn from_child(child: Child, dir: TempDir) -> Self {
        Self { child: RefCell::new(child), dir }
    }

    fn in_namespace(namespace: &Namespace, settings: &[&str]) -> Self {
        let mut command = namespace.command(&binary());
        without_environment(&mut command);
        set(command.arg("serve"), settings);
        Self::spawn(command)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    fn is_alive(&self) -> bool {
        self.child.borrow_mut().try_wait().unwrap().is_none()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child.borrow()), signal).unwrap();
    }

    fn wait(&mut self) -> ExitStatus {
        wait_for("the process ends", || self.child.get_mut().try_wait().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.get_mut().kill();
        let _ = self.child.get_mut().wait();
    }
}
