//! Stalls a node as a CPU quota does, without needing a cgroup.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tidings_testkit::cluster::Cluster;

/// The node is stopped for `stopped` of every `period`.
#[derive(Clone, Copy)]
pub struct Cycle {
    pub stopped: Duration,
    pub period: Duration,
}

pub const CPU_QUOTA: Cycle = Cycle { stopped: Duration::from_millis(80), period: Duration::from_millis(100) };
pub const LONG_PAUSES: Cycle = Cycle { stopped: Duration::from_millis(200), period: Duration::from_secs(1) };

/// Stalls a node until it is dropped, which leaves the node running.
pub struct Stall {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Stall {
    pub fn start(cluster: &Cluster, node: &str, cycle: Cycle) -> Self {
        let pid = Pid::from_raw(cluster.pid(node).cast_signed()).unwrap();
        let is_over = Arc::new(AtomicBool::new(false));
        let must_end = Arc::clone(&is_over);
        let thread = thread::spawn(move || {
            while !must_end.load(Relaxed) {
                kill_process(pid, Signal::STOP).unwrap();
                sleep(cycle.stopped);
                kill_process(pid, Signal::CONT).unwrap();
                sleep(cycle.period.saturating_sub(cycle.stopped));
            }
        });
        Self { is_over, thread: Some(thread) }
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.is_over.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread has printed its own panic.
            let _ = thread.join();
        }
    }
}
