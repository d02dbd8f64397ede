//! Child processes pinned to a core, for benchmarks.

#![expect(clippy::disallowed_methods, reason = "waits for processes in real time")]

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;

use crate::process::Run;

/// Core reserved for the measured server.
pub const SERVER_CORE: usize = 0;
/// Core of the load generator.
pub const LOAD_CORE: usize = 1;

/// Pins all threads of a process to a core. Its future children inherit that.
pub fn pin(pid: impl ToString, core: usize) {
    Command::new("taskset").args(["-a", "-p", "-c", &core.to_string(), &pid.to_string()]).succeed();
}

/// A pinned child process. Dropping it kills and reaps the child.
#[derive(Debug)]
pub struct Pinned {
    child: Child,
    name: String,
    log: PathBuf,
    /// The last reading of each thread, in nanoseconds. The kernel forgets a thread that exits.
    scheduled: Mutex<BTreeMap<OsString, u64>>,
}

impl Pinned {
    /// Runs `program` on `core`, with standard error in `dir/NAME.log` and standard output as given.
    ///
    /// `taskset` and `setpriv` exec the program, so the child's PID is the program's. The kernel kills the child if
    /// this process dies.
    pub fn spawn<A: AsRef<OsStr>>(
        core: usize,
        name: &str,
        dir: &Path,
        program: &Path,
        args: impl IntoIterator<Item = A>,
        stdout: Stdio,
    ) -> Result<Self> {
        let log = dir.join(format!("{name}.log"));
        let stderr = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        let mut command = Command::new("taskset");
        command.args(["-c", &core.to_string(), "setpriv", "--pdeathsig", "KILL", "--"]).arg(program).args(args);
        // Tidings reads settings from TIDINGS_*, and the bench measures the defaults.
        for (key, _) in std::env::vars_os() {
            if key.to_string_lossy().starts_with("TIDINGS_") {
                command.env_remove(key);
            }
        }
        let child = command
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .spawn()
            .context("cannot run taskset, which pins servers to a core (Debian: apt-get install util-linux)")?;
        Ok(Self { child, name: name.to_owned(), log, scheduled: Mutex::default() })
    }

    /// Takes the child's standard output, if it is piped.
    pub fn stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Returns the path of the child's standard error log.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Fails if the child has exited.
    pub fn check_alive(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("{} exited early ({status}): {}", self.name, self.last_log_line()),
        }
    }

    /// Waits for the child to exit successfully, for at most `timeout`.
    pub fn finish(&mut self, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            match self.child.try_wait()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => bail!("{} failed ({status}): {}", self.name, self.last_log_line()),
                None if Instant::now() > deadline => bail!("{} did not exit within {timeout:?}", self.name),
                None => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }

    /// Returns the CPU time of the child's threads, in seconds. A thread that has exited counts as of the last call.
    pub fn scheduled_seconds(&self) -> Result<f64> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id()))
            .with_context(|| format!("{} has exited", self.name))?;
        let nanos = |thread: std::fs::DirEntry| {
            let text = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), text.split(' ').next()?.parse::<u64>().ok()?))
        };
        let mut scheduled = self.scheduled.lock();
        scheduled.extend(threads.flatten().filter_map(nanos));
        Ok(Duration::from_nanos(scheduled.values().sum()).as_secs_f64())
    }

    /// Returns the child's resident memory in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        let status = procfs::process::Process::new(self.child.id().cast_signed())?.status()?;
        Ok(status.vmrss.with_context(|| format!("{} has exited", self.name))? * 1024)
    }

    fn last_log_line(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        match text.lines().rev().find(|line| !line.trim().is_empty()) {
            Some(line) => line.to_owned(),
            None => "no output".to_owned(),
        }
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
