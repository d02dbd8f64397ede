//! Limits a tracker to a fraction of a core, so that a test can send many times what it is able to answer.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Time between two decisions to stop or continue the tracker.
const STEP: Duration = Duration::from_millis(1);

/// Pauses a tracker whenever its only frontend has used more than its share of the time, until this is dropped.
pub struct Throttle {
    ends: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Throttle {
    /// Limits a tracker with `announce.threads=1` to this share of a core.
    pub fn start(process: Pid, share: f64) -> Self {
        let ends = Arc::<AtomicBool>::default();
        let (ended, used) = (ends.clone(), used_by_frontend(process));
        let thread = spawn(move || {
            let (began, before) = (Instant::now(), used());
            while !ended.load(Relaxed) {
                let is_over = used() - before > began.elapsed().mul_f64(share);
                kill_process(process, if is_over { Signal::STOP } else { Signal::CONT }).unwrap();
                sleep(STEP);
            }
            // It may have ended.
            let _ = kill_process(process, Signal::CONT);
        });
        Self { ends, thread: Some(thread) }
    }
}

/// Returns a function that returns the CPU time of the frontend's thread.
fn used_by_frontend(process: Pid) -> impl Fn() -> Duration + Send {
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
        self.ends.store(true, Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
