//! Limits a tracker to a fraction of a core, so that a test can exceed its capacity many times over.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tidings_testkit::traffic::Background;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Pauses a tracker with `announce.threads=1` whenever its serving thread exceeds this share of a core. Dropping the
/// result lifts the limit.
pub fn throttle(process: Pid, share: f64) -> Background {
    let used = serving_cpu_time(process);
    let start = Instant::now();
    let before = used();
    Background::repeat(POLL_INTERVAL, move || {
        while used() - before > start.elapsed().mul_f64(share) {
            kill_process(process, Signal::STOP).unwrap();
            sleep(POLL_INTERVAL);
        }
        kill_process(process, Signal::CONT).unwrap();
    })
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
