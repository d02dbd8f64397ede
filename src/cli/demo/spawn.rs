//! Child processes that end with the demo, however it ends: the kernel kills them when the thread that started them ends.
//! That is the main thread of the demo, which lives as long as the process.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::anyhow;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

use crate::failure::Failure;

/// This program with some arguments, as a child that ends with this thread. It inherits no settings from the demo's
/// environment, and has a process group of its own, so that Ctrl-C in the terminal reaches only the demo.
pub(super) fn command(args: &[&str]) -> Command {
    let mut command = Command::new(program());
    command.args(["demo", "exec", &std::process::id().to_string(), "--"]).args(args).process_group(0);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("TIDINGS_") && !text.starts_with("TIDINGS_LOG") {
            command.env_remove(&name);
        }
    }
    command
}

/// Becomes this program with some arguments. Returns only if that fails.
pub(super) fn exec(parent: u32, args: &[OsString]) -> Failure {
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return Failure::Run(anyhow!("cannot be made to end with the demo: {error}"));
    }
    // The parent may have ended before that.
    if getppid() != Pid::from_raw(parent.cast_signed()) {
        return Failure::Run(anyhow!("process {parent}, which started this one, has ended"));
    }
    let error = Command::new(program()).args(args).exec();
    Failure::Run(anyhow::Error::new(error).context("cannot start a node"))
}

/// This program, even if a new build has replaced its file.
fn program() -> PathBuf {
    std::env::current_exe().ok().filter(|path| path.is_file()).unwrap_or_else(|| "/proc/self/exe".into())
}
