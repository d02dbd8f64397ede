//! Hosts that lack something: room on the disk, file descriptors, an address family, or something that only comes later.

mod canary;
mod descriptors;
mod disk;
mod doctor;
mod families;
mod greed;
mod mtu;
mod output;
mod restart;
mod scarce;
mod service_manager;
mod waiting;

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

/// The settings that let several trackers run at a time.
const FREE: [&str; 3] = ["announce.udp=[\"127.0.0.1:0\"]", "announce.http=[\"127.0.0.1:0\"]", "ops.listen=off"];

/// The binary without this test's environment, started by a shell after it has done `first`.
fn after(first: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("{first}; exec \"$0\" \"$@\"")).arg(binary());
    without_environment(&mut command);
    command
}

fn without_environment(command: &mut Command) {
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).stdin(Stdio::null());
}

/// Adds a flag for each setting.
fn set<'c>(command: &'c mut Command, settings: &[&str]) -> &'c mut Command {
    settings.iter().fold(command, |command, setting| command.args(["--set", setting]))
}

/// The exit code and standard error of a run that ends by itself.
fn ended(output: &Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// An address that nothing else uses, for trackers that cannot report where they listen.
fn own_address(port: u16) -> SocketAddr {
    let [.., a, b] = std::process::id().to_be_bytes();
    (Ipv4Addr::new(127, 87, a, b), port).into()
}

/// A socket that is connected to a tracker, from whichever address this host uses for it.
fn connected(tracker: SocketAddr) -> io::Result<UdpSocket> {
    let everywhere: IpAddr =
        if tracker.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((everywhere, 0))?;
    socket.connect(tracker)?;
    Ok(socket)
}

/// Whether a tracker at this address answers a connect.
fn answers(tracker: SocketAddr) -> bool {
    let connect = || {
        let socket = connected(tracker)?;
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        socket.send(&[&CONNECT_MAGIC.to_be_bytes()[..], &[0; 8]].concat())?;
        socket.recv(&mut [0; 16])
    };
    connect().is_ok()
}

/// A process that may end before it reports where it listens; killed when dropped.
struct Started {
    child: RefCell<Child>,
    /// Contains its standard error.
    dir: TempDir,
}

impl Started {
    fn spawn(mut command: Command) -> Self {
        let dir = TempDir::new().unwrap();
        let log = File::create(dir.path().join("log")).unwrap();
        Self::watch(command.stdout(Stdio::null()).stderr(log).spawn().unwrap(), dir)
    }

    fn watch(child: Child, dir: TempDir) -> Self {
        Self { child: RefCell::new(child), dir }
    }

    /// A tracker in a namespace.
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

impl Drop for Started {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.get_mut().kill();
        let _ = self.child.get_mut().wait();
    }
}
