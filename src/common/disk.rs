//! Observation of a thread's disk writes, so that others can tell a stalled or failing disk without touching it.

use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::Uptime;

/// Time for which a finished write still counts in [`DiskMonitor::longest`].
const MEMORY: Duration = Duration::from_secs(10);

/// The state of one sequence of writes.
#[derive(Debug, Default)]
pub struct DiskMonitor(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Start of the write in progress.
    began: Option<Uptime>,
    /// Duration and end of the longest recent write.
    longest: Duration,
    longest_ended: Uptime,
    error: Option<String>,
}

impl DiskMonitor {
    /// Marks the start of a write.
    pub fn begin(&self, now: Uptime) {
        self.0.lock().began = Some(now);
    }

    /// Marks the end of the write in progress, if there is one.
    pub fn end(&self, now: Uptime) {
        let mut state = self.0.lock();
        let Some(began) = state.began.take() else { return };
        let took = now.duration_since(began);
        if took >= state.longest || now > state.longest_ended + MEMORY {
            state.longest = took;
            state.longest_ended = now;
        }
    }

    /// Sets why writes fail, or `None` once they work again.
    pub fn set_error(&self, error: Option<String>) {
        self.0.lock().error = error;
    }

    /// Returns why writes fail.
    pub fn error(&self) -> Option<String> {
        self.0.lock().error.clone()
    }

    /// Returns how long the write in progress has lasted; zero if there is none.
    pub fn current(&self, now: Uptime) -> Duration {
        self.0.lock().began.map_or(Duration::ZERO, |began| now.duration_since(began))
    }

    /// Returns the duration of the longest write that is in progress or has ended within ten seconds.
    pub fn longest(&self, now: Uptime) -> Duration {
        let current = self.current(now);
        let state = self.0.lock();
        if now > state.longest_ended + MEMORY { current } else { current.max(state.longest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_a_long_write_for_ten_seconds() {
        let disk = DiskMonitor::default();
        let second = Uptime::from_secs;
        disk.begin(second(1));
        assert_eq!([disk.current(second(3)), disk.longest(second(3))], [Duration::from_secs(2); 2]);
        disk.end(second(4));
        disk.begin(second(5));
        disk.end(second(5));
        assert_eq!([disk.current(second(14)), disk.longest(second(14))], [Duration::ZERO, Duration::from_secs(3)]);
        assert_eq!(disk.longest(second(15)), Duration::ZERO);
    }
}
