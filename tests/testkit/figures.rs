//! Test scale, and the measurements that `tests/acceptance` collects.

use std::time::Duration;

/// Returns whether `TEST_SCALE=full` is set. `tests/acceptance` sets it, and runs one test at a time against the
/// release binary.
pub fn is_full_scale() -> bool {
    std::env::var("TEST_SCALE").is_ok_and(|scale| scale == "full")
}

/// Returns `full` at full scale and `quick` otherwise.
pub fn choose<T>(quick: T, full: T) -> T {
    if is_full_scale() { full } else { quick }
}

/// Returns the cores for the tracker and the load generator. They are pinned only at full scale.
pub fn cores() -> [Option<u64>; 2] {
    choose([None; 2], [Some(0), Some(1)])
}

/// Measurements with bounds. Failures are deferred to [`Self::assert_passed`], so that all figures are printed.
#[derive(Default)]
pub struct Figures {
    failed: Vec<String>,
}

impl Figures {
    /// Records a value, its bound, and whether the bound is met.
    pub fn check(&mut self, name: &str, value: impl ToString, bound: impl ToString, passed: bool) {
        let value = value.to_string();
        let bound = bound.to_string();
        println!("FIGURE\t{name}\t{value}\t{bound}\t{}", if passed { "pass" } else { "FAIL" });
        if !passed {
            self.failed.push(format!("{name}: {value} (bound: {bound})"));
        }
    }

    /// Records a value that has no bound.
    pub fn note(&self, name: &str, value: impl ToString) {
        println!("FIGURE\t{name}\t{}\tnone\tnote", value.to_string());
    }

    /// Records a count that must be zero.
    pub fn zero(&mut self, name: &str, count: u64) {
        self.check(name, count, 0, count == 0);
    }

    /// Records a figure that depends on the speed of the machine, such as a latency or a rate.
    ///
    /// Its bound is asserted only at full scale, where the machine is idle. The quick form prints it, so a test that
    /// must tell a fast path from a slow fallback also has to check the cause.
    pub fn timing(&mut self, name: &str, value: impl ToString, bound: impl ToString, passed: bool) {
        if is_full_scale() {
            self.check(name, value, bound, passed);
        } else {
            println!("{name}: {} (bound at full scale: {})", value.to_string(), bound.to_string());
        }
    }

    /// Records a [`timing`](Self::timing) whose bound is `time <= bound`.
    pub fn within(&mut self, name: &str, time: Duration, bound: Duration) {
        self.timing(name, format!("{time:.1?}"), format!("≤ {bound:.1?}"), time <= bound);
    }

    /// Fails the test if any figure exceeds its bound.
    #[track_caller]
    pub fn assert_passed(self) {
        assert!(self.failed.is_empty(), "out of bounds: {}", self.failed.join("; "));
    }
}
