//! Child processes that cannot outlive the demo.
//!
//! With `PR_SET_PDEATHSIG`, the kernel kills a child when the thread that spawned it exits, so children must be
//! spawned from the main thread.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::anyhow;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

use crate::failure::Failure;

/// Builds a command that runs this binary through [`exec`]. The child inherits no settings from the environment and
/// gets its own process group, so Ctrl-C reaches only the demo.
pub(super) fn command(args: &[&str]) -> Command {
    let mut command = Command::new(program());
    command.args(["demo", "exec", &std::process::id().to_string(), "--"]).args(args).process_group(0);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("TIDINGS_") && !text.starts_with("TIDINGS_LOG") {
            command.env_remove(&name);
        }
    }
    command.env("TIDINGS_CONFIG", "");
    command
}

/// Sets the parent-death signal and re-executes this binary with `args`. Returns only on failure.
pub fn exec(parent: u32, args: &[OsString]) -> Failure {
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return Failure::Run(anyhow!("cannot set the parent-death signal: {error}"));
    }
    // The parent may have exited before the signal was set.
    if getppid() != Pid::from_raw(parent.cast_signed()) {
        return Failure::Run(anyhow!("parent process {parent} has exited"));
    }
    let error = Command::new(program()).args(args).exec();
    Failure::Run(anyhow::Error::new(error).context("cannot start a node"))
}

/// Returns a path to the running binary that works even after a rebuild has replaced the file.
fn program() -> PathBuf {
    std::env::current_exe().ok().filter(|path| path.is_file()).unwrap_or_else(|| "/proc/self/exe".into())
}
