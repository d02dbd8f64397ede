//! A standalone tracker in a child process.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use tempfile::TempDir;

use super::binary::command;
use super::http;
use super::metrics::Metrics;
use super::wait::wait_for;

/// A running tracker; killed when dropped.
pub struct TrackerProcess {
    child: Child,
    log: PathBuf,
    _dir: TempDir,
    /// UDP frontend addresses: IPv4, then IPv6.
    pub udp: Vec<SocketAddr>,
    /// HTTP frontend addresses: IPv4, then IPv6.
    pub http: Vec<SocketAddr>,
    /// Admin API address.
    pub admin: SocketAddr,
}

impl TrackerProcess {
    /// Starts a tracker on ephemeral loopback ports, with `--set` overrides.
    pub fn start(settings: &[String]) -> Self {
        Self::start_with(None, settings, &[])
    }

    /// Starts a tracker with `--set` overrides and environment variables, optionally pinned to a core.
    pub fn start_with(core: Option<u64>, settings: &[String], variables: &[(&str, &str)]) -> Self {
        let dir = TempDir::new().unwrap();
        let log = dir.path().join("log");
        let mut command = command(core);
        command.arg("serve").envs(variables.iter().copied());
        for key in ["announce.udp_listen", "announce.http_listen"] {
            command.args(["--set", &format!("{key}=[\"127.0.0.1:0\", \"[::1]:0\"]")]);
        }
        command.args(["--set", "admin.listen=127.0.0.1:0"]);
        for setting in settings {
            command.args(["--set", setting]);
        }
        let mut child = command.stdout(Stdio::piped()).stderr(File::create(&log).unwrap()).spawn().unwrap();

        // The startup banner lists the bound addresses.
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let banner: String = lines.take_while(|line| !line.contains("Ctrl-C")).map(|line| line + "\n").collect();
        let after = |word: &str| banner.lines().find_map(|line| Some(line.split_once(word)?.1));
        let addrs = |word: &str| -> Vec<SocketAddr> {
            after(word).into_iter().flat_map(|list| list.split(", ")).map(|addr| addr.parse().unwrap()).collect()
        };
        let udp = addrs(" on UDP ");
        let http = addrs(" on TCP ");
        let admin = banner.lines().find_map(|line| line.strip_prefix("Admin API at http://")?.split_once('/'));
        let admin = admin.unwrap_or_else(|| panic!("no banner: {banner} {}", fs::read_to_string(&log).unwrap()));
        let admin = admin.0.parse().unwrap();
        Self { child, log, _dir: dir, udp, http, admin }
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub fn metrics(&self) -> Metrics {
        Metrics::parse(&http::get(self.admin, "/metrics").text())
    }

    /// Returns the current and peak resident memory in bytes.
    pub fn memory(&self) -> (u64, u64) {
        let status = procfs::process::Process::new(self.child.id().cast_signed()).unwrap().status().unwrap();
        (status.vmrss.unwrap() * 1024, status.vmhwm.unwrap() * 1024)
    }

    /// Lowers `RLIMIT_NOFILE` so that the tracker cannot open another descriptor.
    pub fn exhaust_descriptors(&self) {
        let pid = Pid::from_child(&self.child);
        let process = procfs::process::Process::new(self.child.id().cast_signed()).unwrap();
        let open: BTreeSet<i32> = process.fd().unwrap().map(|fd| fd.unwrap().fd).collect();
        // The limit applies to descriptor numbers, which may have gaps.
        let free = (0..).find(|fd| !open.contains(fd)).unwrap();
        let limit = Some(u64::try_from(free).unwrap());
        prlimit(Some(pid), Resource::Nofile, Rlimit { current: limit, maximum: limit }).unwrap();
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub fn is_alive(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits for the tracker to exit.
    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the tracker exits", || self.child.try_wait().unwrap())
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn terminate(mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        assert_eq!(self.child.wait().unwrap().signal(), Some(9));
    }
}

impl Drop for TrackerProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
