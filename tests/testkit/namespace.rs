//! Linux network namespaces. These require root and `ip`.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::process::Run;

/// A network namespace, removed when dropped.
pub struct Namespace {
    name: String,
}

impl Namespace {
    /// Creates an empty namespace. Its name contains the PID, so that `tests/run` can clean up after killed runs.
    pub fn create() -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let name = format!("tidings-{}-{}", std::process::id(), NUMBER.fetch_add(1, Relaxed));
        ip(&["netns", "add", &name]);
        Self { name }
    }

    /// Creates a namespace whose loopback interface is up.
    pub fn with_loopback() -> Self {
        let namespace = Self::create();
        namespace.ip(&["link", "set", "lo", "up"]);
        namespace
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Runs `ip` in the namespace.
    pub fn ip(&self, arguments: &[&str]) {
        ip(&[&["-n", self.name.as_str()], arguments].concat());
    }

    /// Runs `iptables` in the namespace.
    pub fn iptables(&self, arguments: &[&str]) {
        // `-w` waits for the xtables lock, which concurrent tests share.
        ip(&[&["netns", "exec", self.name.as_str(), "iptables", "-w"], arguments].concat());
    }

    /// Sets kernel parameters, each given as `name=value`.
    pub fn sysctl(&self, parameters: &[&str]) {
        ip(&[&["netns", "exec", self.name.as_str(), "sysctl", "-q", "-w"], parameters].concat());
    }

    /// Returns a command that runs in the namespace and is killed when the spawning thread exits.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name, "setpriv", "--pdeathsig", "KILL"]).arg(program);
        command
    }

    /// Opens the namespace handle for [`enter`].
    pub fn file(&self) -> File {
        File::open(Path::new("/var/run/netns").join(&self.name)).unwrap()
    }

    /// Runs `call` on a new thread inside the namespace.
    pub fn enter<T: Send>(&self, call: impl FnOnce() -> T + Send) -> T {
        enter(&self.file(), call)
    }

    /// Sets the `(address, name)` entries of `/etc/hosts` for subsequent commands.
    pub fn set_hosts(&self, hosts: &[(&str, &str)]) {
        let lines = hosts.iter().map(|(ip, name)| format!("{ip} {name}\n"));
        fs::create_dir_all(self.etc()).unwrap();
        fs::write(self.etc().join("hosts"), format!("127.0.0.1 localhost\n{}", lines.collect::<String>())).unwrap();
    }

    /// Sets the contents of `/etc/resolv.conf` for subsequent commands.
    pub fn set_resolver(&self, contents: &str) {
        fs::create_dir_all(self.etc()).unwrap();
        fs::write(self.etc().join("resolv.conf"), contents).unwrap();
    }

    /// Files that `ip netns exec` mounts over those in `/etc`.
    fn etc(&self) -> PathBuf {
        Path::new("/etc/netns").join(&self.name)
    }
}

/// Runs `call` on a new thread inside `namespace`.
pub fn enter<T: Send>(namespace: &File, call: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            call()
        });
        thread.join().unwrap()
    })
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // tests/run removes any leftovers.
        let _ = fs::remove_dir_all(self.etc());
        let _ = Command::new("ip").args(["netns", "delete", &self.name]).status();
    }
}

fn ip(arguments: &[&str]) {
    Command::new("ip").args(arguments).succeed();
}
