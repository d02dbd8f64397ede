//! Limits a tracker to a fraction of a core, so that a test can exceed its capacity many times over.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Pauses a tracker whenever its serving thread exceeds its CPU share. Dropping the throttle lifts the limit.
pub struct Throttle {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Throttle {
    /// Limits a tracker with `announce.threads=1` to this share of a core.
    pub fn start(process: Pid, share: f64) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let stopped = stop.clone();
        let used = serving_cpu_time(process);
        let thread = spawn(move || {
            let start = Instant::now();
            let before = used();
            while !stopped.load(Relaxed) {
                let is_over = used() - before > start.elapsed().mul_f64(share);
                kill_process(process, if is_over { Signal::STOP } else { Signal::CONT }).unwrap();
                sleep(POLL_INTERVAL);
            }
            // The process may have exited.
            let _ = kill_process(process, Signal::CONT);
        });
        Self { stop, thread: Some(thread) }
    }
}

/// Returns a closure that reads the CPU time of the serving thread.
pub fn serving_cpu_time(process: Pid) -> impl Fn() -> Duration + Send {
    let tasks = fs::read_dir(format!("/proc/{process}/task")).unwrap().map(|task| task.unwrap().path());
    let is_frontend = |task: &std::path::PathBuf| fs::read_to_string(task.join("comm")).unwrap().trim() == "serve-0";
    let file = File::open(tasks.into_iter().find(is_frontend).unwrap().join("schedstat")).unwrap();
    move || {
        let mut text = [0; 64];
        let length = file.read_at(&mut text, 0).unwrap();
        let nanos = str::from_utf8(&text[..length]).unwrap().split(' ').next().unwrap().parse().unwrap();
        Duration::from_nanos(nanos)
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
