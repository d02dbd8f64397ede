//! Child processes: commands that run to their end, and servers that run beside a test.

use std::fmt::Display;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use parking_lot::Mutex;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};

use crate::wait::{wait_for, wait_until};

/// How much of a log is printed when a test fails.
const PRINTED_LINES: usize = 25;

/// Shorthands for running a [`Command`].
pub trait Run {
    /// Adds `--set` for each of `settings`.
    fn settings(&mut self, settings: impl IntoIterator<Item: Display>) -> &mut Self;

    /// Runs the command and returns its standard output. Panics if it fails.
    #[track_caller]
    fn succeed(&mut self) -> String;

    /// Runs the command and returns its exit code, and its standard output followed by its standard error.
    fn outcome(&mut self) -> (i32, String);
}

impl Run for Command {
    fn settings(&mut self, settings: impl IntoIterator<Item: Display>) -> &mut Self {
        self.args(settings.into_iter().flat_map(|setting| ["--set".to_owned(), setting.to_string()]))
    }

    fn succeed(&mut self) -> String {
        let output = self.output().unwrap_or_else(|error| panic!("{self:?}: {error}"));
        assert!(output.status.success(), "{self:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn outcome(&mut self) -> (i32, String) {
        let output = self.output().unwrap();
        (output.status.code().unwrap(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
}

/// A running program with a log. Dropping it kills the program, and prints the end of the log if the test has failed.
pub struct Process {
    name: String,
    child: Mutex<Child>,
    log: File,
}

impl Process {
    /// Starts a program whose standard error goes to a temporary log.
    pub fn spawn(mut command: Command) -> Self {
        let log = tempfile::tempfile().unwrap();
        let child = command.stdout(Stdio::null()).stderr(log.try_clone().unwrap()).spawn().unwrap();
        Self::adopt(format!("{command:?}"), child, log)
    }

    /// Starts a program whose standard error is appended to the file at `path`.
    pub fn logging_to(mut command: Command, path: &Path) -> Self {
        let log = File::options().create(true).append(true).open(path).unwrap();
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        Self::adopt(path.display(), child, File::open(path).unwrap())
    }

    /// Starts a program whose standard output and standard error both go to a temporary log.
    pub fn start(name: &str, mut command: Command) -> Self {
        let log = tempfile::tempfile().unwrap();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log.try_clone().unwrap());
        Self::adopt(name, command.spawn().unwrap(), log)
    }

    /// Takes over a child whose streams the caller has set up. `log` must be open for reading.
    pub fn adopt(name: impl Display, child: Child, log: File) -> Self {
        Self { name: name.to_string(), child: Mutex::new(child), log }
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child.lock())
    }

    /// Returns the program's entry in `/proc`.
    pub fn procfs(&self) -> procfs::process::Process {
        procfs::process::Process::new(self.pid().as_raw_pid()).unwrap()
    }

    /// Returns the current and peak resident memory in bytes.
    pub fn memory(&self) -> (u64, u64) {
        let status = self.procfs().status().unwrap();
        (status.vmrss.unwrap() * 1024, status.vmhwm.unwrap() * 1024)
    }

    pub fn log(&self) -> String {
        let mut bytes = vec![0; self.log.metadata().unwrap().len() as usize];
        let length = self.log.read_at(&mut bytes, 0).unwrap();
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    }

    pub fn is_alive(&self) -> bool {
        self.child.lock().try_wait().unwrap().is_none()
    }

    /// Waits for `condition`, and panics if the program exits first.
    #[track_caller]
    pub fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        wait_until(what, || {
            assert!(self.is_alive(), "{} has exited before {what}", self.name);
            condition()
        });
    }

    /// Sends a signal, unless the program has exited. SIGKILL also waits for the exit.
    pub fn signal(&self, signal: Signal) {
        if self.is_alive() {
            kill_process(self.pid(), signal).unwrap();
        }
        if signal == Signal::KILL {
            self.child.lock().wait().unwrap();
        }
    }

    /// Waits for the program to exit.
    #[track_caller]
    pub fn wait(&self) -> ExitStatus {
        wait_for(&format!("{} exits", self.name), || self.child.lock().try_wait().unwrap())
    }

    /// Sends a signal and waits for the exit.
    pub fn stop(&self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait()
    }

    /// Sends SIGTERM, and asserts that the program exits successfully.
    #[track_caller]
    pub fn shut_down(&self) {
        let status = self.stop(Signal::TERM);
        assert!(status.success(), "{} has exited with {status}", self.name);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        // libfaketime leaves these behind when its process is killed.
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = fs::remove_file(format!("/dev/shm/{name}_{}", self.pid()));
        }
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            println!("--- {}\n{}", self.name, lines[lines.len().saturating_sub(PRINTED_LINES)..].join("\n"));
        }
    }
}

/// Lets this process and its children open as many files as the hard limit allows.
pub fn raise_descriptor_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
}
