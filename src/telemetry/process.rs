//! Process statistics from `/proc`.

use procfs::process::{LimitValue, Process};
use procfs::{ProcResult, WithCurrentSystemInfo};

/// A snapshot of this process's resource usage.
#[derive(Clone, Copy, Debug)]
pub struct ProcessStats {
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    /// User and system CPU time of all threads.
    pub cpu_seconds: f64,
    pub open_fds: usize,
    /// Soft limit on open file descriptors; `None` if unlimited.
    pub max_fds: Option<u64>,
    /// When the process started, in seconds since the Unix epoch.
    pub start_time_seconds: f64,
}

/// Returns the resident set size in bytes, or `None` if `/proc` is unavailable.
pub fn resident_bytes() -> Option<u64> {
    Some(Process::myself().ok()?.stat().ok()?.rss_bytes().get())
}

impl ProcessStats {
    /// Reads the current statistics.
    ///
    /// # Errors
    /// Fails if `/proc` is not mounted or not accessible.
    pub fn read() -> ProcResult<Self> {
        let process = Process::myself()?;
        let stat = process.stat()?;
        let ticks = procfs::ticks_per_second() as f64;
        Ok(Self {
            resident_bytes: stat.rss_bytes().get(),
            virtual_bytes: stat.vsize,
            cpu_seconds: (stat.utime + stat.stime) as f64 / ticks,
            open_fds: process.fd_count()?,
            max_fds: match process.limits()?.max_open_files.soft_limit {
                LimitValue::Value(limit) => Some(limit),
                LimitValue::Unlimited => None,
            },
            start_time_seconds: procfs::boot_time_secs()? as f64 + stat.starttime as f64 / ticks,
        })
    }
}
