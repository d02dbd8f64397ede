//! A fault with many effects is shown as one.

use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_for_ok;

use super::{Fault, logs, run, wait_for_line, wait_until_healthy};

const SKEWED: &str = "eu-3";

/// Four nodes, of which [`SKEWED`] reads the error of its wall clock from a file.
struct Fixture {
    cluster: Cluster,
    offset: PathBuf,
}

impl Fixture {
    fn start() -> Self {
        let mut cluster = Cluster::new(Network::loopback(), &[]);
        for node in ["eu-1", "eu-2", "us-1"] {
            cluster.launch(node, &[]);
        }
        let offset = cluster.dir.path().join("clock-offset");
        cluster.environment = vec![
            // The dynamic linker expands `$LIB`.
            ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
            ("FAKETIME_TIMESTAMP_FILE", String::leak(offset.display().to_string())),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ];
        let mut fixture = Self { cluster, offset };
        fixture.set_clock("+0");
        fixture.cluster.launch(SKEWED, &[]);
        wait_until_healthy(&fixture.cluster, "eu-1");
        fixture
    }

    fn set_clock(&self, offset: &str) {
        let next = self.offset.with_extension("next");
        fs::write(&next, format!("{offset}\n")).unwrap();
        fs::rename(next, &self.offset).unwrap();
    }

    /// Asserts that both sides name the clock as the only error, and that correcting it is enough.
    fn assert_clock_is_the_cause(&self) {
        let cluster = &self.cluster;
        let cause = format!("error: clock_skew ({SKEWED})");
        let mut fault = Fault::planted("clock 7 minutes behind");
        for node in ["eu-1", SKEWED] {
            fault.is_named(cluster, node, "status", &[&cause, "behind"]);
            wait_for_ok(&format!("{node} shows one error with its effects"), || {
                let (_, status) = run(cluster, node, "status");
                assert!(!status.contains("remove"), "{status}");
                let causes: Vec<_> =
                    status.lines().filter(|line| line.starts_with("error: ") && line.contains("): ")).collect();
                let is_one = matches!(causes[..], [only] if only.starts_with(&cause));
                if is_one && status.contains("    error: node_unreachable") { Ok(()) } else { Err(status) }
            });
        }
        wait_for_line(cluster, "eu-1", "status", &["    error: node_unreachable", "eu-3"]);
        let (code, refusal) = run(cluster, "eu-1", "cluster remove eu-3");
        assert!(code != 0 && refusal.contains("was running"), "{refusal}");
        fault.figures.assert_passed();

        self.set_clock("+0");
        wait_until_healthy(cluster, "eu-1");
        assert!(!logs(cluster).contains("cluster remove"));
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn clock_that_steps_back_is_one_fault() {
    let fixture = Fixture::start();
    fixture.set_clock("-7m");
    fixture.assert_clock_is_the_cause();
}

#[test]
#[ignore = "needs libfaketime"]
fn start_with_a_slow_clock_is_one_fault() {
    let mut fixture = Fixture::start();
    fixture.cluster.signal(SKEWED, Signal::KILL);
    fixture.set_clock("-7m");
    fixture.cluster.launch(SKEWED, &[]);
    fixture.assert_clock_is_the_cause();
}
