//! A standalone tracker in a child process.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::ops::Deref;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use rustix::process::{Resource, Rlimit, Signal, prlimit};
use tempfile::TempDir;

use crate::binary::command;
use crate::http;
use crate::metrics::Metrics;
use crate::process::{Process, Run};

/// Makes `dir/tidings` the default data directory, and settles that, so that no node takes the data of this user instead.
pub fn use_state_home(command: &mut Command, dir: &Path) {
    let _ = fs::create_dir(dir.join("tidings"));
    let _ = fs::File::create_new(dir.join("tidings/data-dir"));
    command.env("XDG_STATE_HOME", dir);
}

/// A running tracker; killed when dropped.
pub struct TrackerProcess {
    process: Process,
    /// UDP frontend addresses: IPv4, then IPv6.
    pub udp: Vec<SocketAddr>,
    /// HTTP frontend addresses: IPv4, then IPv6.
    pub http: Vec<SocketAddr>,
    /// Admin API address.
    pub admin: SocketAddr,
    /// Holds the default data directory. Declared after `process`, so that the tracker is killed first.
    _state: TempDir,
}

impl TrackerProcess {
    /// Starts a tracker on ephemeral loopback ports, with `--set` overrides.
    pub fn start(settings: &[String]) -> Self {
        Self::start_with(None, settings, &[])
    }

    /// Starts a tracker with `--set` overrides and environment variables, optionally pinned to a core.
    pub fn start_with(core: Option<u64>, settings: &[String], variables: &[(&str, &str)]) -> Self {
        let log = tempfile::tempfile().unwrap();
        let mut command = command(core);
        let state = TempDir::new().unwrap();
        use_state_home(&mut command, state.path());
        command.arg("serve").envs(variables.iter().copied());
        for key in ["announce.udp_listen", "announce.http_listen"] {
            command.args(["--set", &format!("{key}=[\"127.0.0.1:0\", \"[::1]:0\"]")]);
        }
        command.settings(["admin.listen=127.0.0.1:0"]).settings(settings);
        let mut child = command.stdout(Stdio::piped()).stderr(log.try_clone().unwrap()).spawn().unwrap();

        // The startup banner lists the bound addresses.
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let process = Process::adopt("the tracker", child, log);
        let banner: String = lines.take_while(|line| !line.contains("Ctrl-C")).map(|line| line + "\n").collect();
        let after = |word: &str| banner.lines().find_map(|line| Some(line.split_once(word)?.1));
        let addrs = |word: &str| -> Vec<SocketAddr> {
            after(word).into_iter().flat_map(|list| list.split(", ")).map(|addr| addr.parse().unwrap()).collect()
        };
        let udp = addrs(" on UDP ");
        let http = addrs(" on TCP ");
        let admin = banner.lines().find_map(|line| line.strip_prefix("Admin API at http://")?.split_once('/'));
        let admin = admin.unwrap_or_else(|| panic!("no banner: {banner}"));
        let admin = admin.0.parse().unwrap();
        Self { process, udp, http, admin, _state: state }
    }

    pub fn metrics(&self) -> Metrics {
        Metrics::parse(&http::get(self.admin, "/metrics").text())
    }

    /// Lowers `RLIMIT_NOFILE` so that the tracker cannot open another descriptor.
    pub fn exhaust_descriptors(&self) {
        let open: BTreeSet<i32> = self.procfs().fd().unwrap().map(|fd| fd.unwrap().fd).collect();
        // The limit applies to descriptor numbers, which may have gaps.
        let free = (0..).find(|fd| !open.contains(fd)).unwrap();
        let limit = Some(u64::try_from(free).unwrap());
        prlimit(Some(self.pid()), Resource::Nofile, Rlimit { current: limit, maximum: limit }).unwrap();
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn terminate(self) -> ExitStatus {
        self.stop(Signal::TERM)
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(self) {
        assert_eq!(self.stop(Signal::KILL).signal(), Some(9));
    }
}

impl Deref for TrackerProcess {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}
