//! What was measured, where and when.

use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use tidings_testkit::aquatic;

use crate::docs;
use crate::tools::root;

#[derive(Debug, Deserialize, Serialize)]
pub struct Environment {
    commit: String,
    /// Uncommitted changes in the format of `git status --porcelain`, except to the files that the benchmark writes.
    changes: String,
    date: String,
    processor: String,
    cores: usize,
    kernel: String,
    compiler: String,
    /// Whether `TEST_BINARY` has supplied Tidings.
    is_prebuilt: bool,
}

impl Environment {
    /// Describes the working tree and this machine. Call it before pinning the process.
    pub fn detect() -> Result<Self> {
        let excluded = docs::FILES.map(|file| format!(":(exclude){file}"));
        let cpu_info = std::fs::read_to_string("/proc/cpuinfo")?;
        let model = cpu_info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
        Ok(Self {
            commit: output(Command::new("git").args(["rev-parse", "--short=8", "HEAD"]))?,
            changes: output(Command::new("git").args(["status", "--porcelain", "--", "."]).args(excluded))?,
            date: humantime::format_rfc3339(SystemTime::now()).to_string()[.."YYYY-MM-DD".len()].to_owned(),
            processor: model.map_or("unknown CPU", |(_, name)| name.trim()).to_owned(),
            cores: std::thread::available_parallelism()?.get(),
            kernel: output(Command::new("uname").arg("-r"))?,
            compiler: output(Command::new("rustc").arg("--version"))?,
            is_prebuilt: std::env::var_os("TEST_BINARY").is_some(),
        })
    }

    /// Fails if what is measured may differ from the commit.
    pub fn check_clean(&self) -> Result<()> {
        ensure!(!self.is_prebuilt, "--write-docs builds Tidings from the commit: unset TEST_BINARY");
        ensure!(self.changes.is_empty(), "--write-docs requires a clean working tree:\n{}", self.changes);
        Ok(())
    }

    /// Names the commit, the CPU and the date.
    pub fn summary(&self) -> String {
        format!("Commit {}, {}, {}", self.commit, self.processor, self.date)
    }

    /// Continues the summary with the other facts.
    pub fn details(&self) -> String {
        let Self { cores, kernel, compiler, .. } = self;
        format!("{cores} cores; Linux {kernel}; {compiler}; aquatic {}; the `release` profile", aquatic::VERSION)
    }
}

/// Runs `command` in the repository, and returns its trimmed output.
fn output(command: &mut Command) -> Result<String> {
    let output = command.current_dir(root()).output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
