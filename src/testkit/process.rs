//! Child processes with captured output.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tidings_testkit::wait;

/// A child process, killed on drop.
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Spawns `command` and logs its output to a file in `directory`.
    pub fn start(name: &str, mut command: Command, directory: &Path) -> Self {
        let log = directory.join(format!("{name}.log"));
        let output = File::create(&log).unwrap();
        command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
        Self { name: name.into(), child: command.spawn().unwrap(), log }
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Sends a signal and waits for the process to exit.
    pub fn stop(&mut self, signal: Signal) {
        self.signal(signal);
        self.wait();
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) {
        wait::wait_for(&format!("{} stops", self.name), || self.child.try_wait().unwrap());
    }

    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The last lines of its output.
    fn tail(&self) -> String {
        let log = self.output();
        let lines: Vec<_> = log.lines().collect();
        format!("--- {}\n{}\n", self.name, lines[lines.len().saturating_sub(25)..].join("\n"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until `condition` is true. On timeout, prints the log tails of `processes`.
pub fn wait_until(what: &str, condition: impl FnMut() -> bool, processes: &[&Process]) {
    struct PrintOnPanic<'a>(&'a [&'a Process]);

    impl Drop for PrintOnPanic<'_> {
        fn drop(&mut self) {
            if std::thread::panicking() {
                for process in self.0.iter() {
                    println!("{}", process.tail());
                }
            }
        }
    }

    let _print = PrintOnPanic(processes);
    wait::wait_until(what, condition);
}
