//! A link with less bandwidth than the load needs. The limit stays until the copies have converged.

use std::time::Duration;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::promtool::fired_alerts;
use tidings_testkit::wait::WAIT_TIMEOUT;

use super::recording::{POPULATION, RECEIVER, Recording, SENDER, start_cluster};

const MIB: f64 = 1024.0 * 1024.0;

fn payload_per_new_record(recording: &Recording) -> f64 {
    recording.increase(|at| at.sum("tidings_rpc_bytes_total", &[])) / recording.merged()[0]
}

fn check_redundancy(figures: &mut Figures, recording: &Recording) {
    let [new, redundant] = recording.merged();
    let share = 100.0 * new / (new + redundant);
    let value = format!("{share:.1} % of {}", new + redundant);
    figures.check("received records that were new", value, "≥ 80 %", share >= 80.0);
}

/// Also counts digests and requests as waste.
fn check_payload(figures: &mut Figures, unlimited: &Recording, limited: &Recording) {
    let [needed, used] = [unlimited, limited].map(payload_per_new_record);
    let share = 100.0 * needed / used;
    let value = format!("{share:.1} % ({used:.1} B per new record; {needed:.1} B without the limit)");
    figures.check("useful RPC payload", value, "≥ 80 %", share >= 80.0);
}

fn check_memory(figures: &mut Figures, cluster: &Cluster, recording: &Recording) {
    let max = |name: &str| recording.max(|at| at.sender.sum(name, &[]));
    let [queue, limit] =
        ["tidings_replication_queue_bytes", "tidings_replication_queue_limit_bytes"].map(|name| max(name) / MIB);
    figures.check("peak queue", format!("{queue:.2} MiB"), format!("≤ {limit:.2} MiB"), queue <= limit);
    let dropped = max("tidings_replication_dropped_records_total");
    figures.check("records left to anti-entropy", dropped, "> 0, so that the bound is exercised", dropped > 0.0);

    // Both nodes end with the same records, so the difference is the cost of the backlog.
    let [sender, receiver] = [SENDER, RECEIVER].map(|node| cluster.peak_memory(node) as f64 / MIB);
    let value = format!("{sender:.0} and {receiver:.0} MiB");
    let bound = 2.0 * limit + 32.0;
    let passed = (sender - receiver).abs() <= bound;
    figures.check("peak memory of sender and receiver", value, format!("≤ {bound:.0} MiB apart"), passed);
}

fn replication_alerts(recording: &Recording) -> Vec<String> {
    let scrapes: Vec<_> = recording.samples.iter().map(|at| (recording.time_of(at), &at.sender)).collect();
    let alerts = fired_alerts(&scrapes, &["tidings_replication_", "tidings_cluster_node_"]).into_iter();
    alerts.filter(|name| name.starts_with("TidingsReplication") || name.starts_with("TidingsHintQueue")).collect()
}

fn check_overload(figures: &mut Figures, cluster: &Cluster, recording: &Recording) {
    recording.print_timeline();
    figures.note("samples with the link down", recording.samples.iter().filter(|at| at.is_link_down()).count());
    check_redundancy(figures, recording);
    check_memory(figures, cluster, recording);
    recording.check_convergence(figures);
    let alerts = replication_alerts(recording);
    figures.check("alerts", format!("{alerts:?}"), "at least one", !alerts.is_empty());
}

#[test]
#[ignore = "acceptance"]
fn half_the_bandwidth_is_used_well() {
    let (rate, calibration_seconds, seconds) = choose((5_000, 5, 30), (20_000, 10, 360));
    let load = |seconds, seed| format!("--mode open --rate {rate} --duration {seconds}s --seed {seed} {POPULATION}");
    let wan = Wan::round_trip_millis(160);
    // The queue must overflow on any machine. 64 MiB is the default of a host with 1 GiB of memory.
    let cluster = start_cluster(wan, &[choose("limits.max_hint_queue_size=2MiB", "limits.max_hint_queue_size=64MiB")]);

    let unlimited = Recording::of_load(&cluster, &load(calibration_seconds, 2), WAIT_TIMEOUT);
    let needed = unlimited.increase(|at| at.wire[0]) as u64 / calibration_seconds;
    cluster.network.namespaces().set_wan("eu", "us", wan.bandwidth(needed / 2));
    let limited = Recording::of_load(&cluster, &load(seconds, 1), WAIT_TIMEOUT + Duration::from_secs(2 * seconds));

    let mut figures = Figures::default();
    figures.note("bandwidth", format!("{} of {} kB/s", needed / 2000, needed / 1000));
    limited.check_served(&mut figures, rate * seconds);
    check_payload(&mut figures, &unlimited, &limited);
    check_overload(&mut figures, &cluster, &limited);
    figures.zero("alerts without the limit", replication_alerts(&unlimited).len() as u64);
    figures.assert_passed();
}

/// The link carries about 2,000 records per second, far fewer than even a slow machine announces.
#[test]
#[ignore = "needs root, ip, promtool"]
fn overflow_is_repaired_without_waste() {
    let cluster = start_cluster(Wan::round_trip_millis(160).bandwidth(100_000), &["limits.max_hint_queue_size=256KiB"]);
    let recording = Recording::of_load(&cluster, "--fill --duration 0s --peers 30000 --swarms 30000", WAIT_TIMEOUT);
    let mut figures = Figures::default();
    check_overload(&mut figures, &cluster, &recording);
    figures.assert_passed();
}
