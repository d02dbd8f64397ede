//! Replication keeps up on long paths with packet loss, with default settings.

use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::wait::WAIT_TIMEOUT;

use super::recording::{POPULATION, Recording, Sample, start_cluster};

/// Seconds of load in which congestion windows may grow.
const WARM_UP: f64 = 10.0;
/// In seconds.
const MAX_LAG: f64 = 2.0;
/// The same at a round trip of 400 ms, with 1 % loss.
const MAX_DISTANT_LAG: f64 = 4.0;

/// Returns how many seconds ago the sender already had more records than the receiver has. Unlike the lag metric, this
/// does not rely on the sender's own account.
fn observed_lag(recording: &Recording, sample: &Sample) -> f64 {
    let received = sample.receiver.records();
    let ahead = recording.samples.partition_point(|earlier| earlier.sender.records() <= received);
    recording.samples.get(ahead).map_or(0.0, |ahead| sample.unix_millis.saturating_sub(ahead.unix_millis) as f64 / 1e3)
}

fn check_wire(figures: &mut Figures, cluster: &Cluster, wan: Wan, recording: &Recording, max_bytes_per_peer: f64) {
    let used = [("eu", "us"), ("us", "eu")].map(|(a, b)| cluster.network.namespaces().congestion_controls(a, b));
    let mut used = used.concat();
    used.dedup();
    figures.check("congestion control", used.join(", "), wan.congestion_control, used == [wan.congestion_control]);

    let peers = recording.increase(|at| at.receiver.sum("tidings_peers", &[]));
    let bytes = recording.increase(|at| at.wire[0] + at.wire[1]) / peers;
    let value = format!("{bytes:.1}");
    let bound = format!("≤ {max_bytes_per_peer}");
    figures.check("IP bytes per peer, both directions", value, bound, bytes <= max_bytes_per_peer);
    let [new, redundant] = recording.merged();
    figures.note("records received", format!("{new} new, {redundant} redundant"));
    figures.note("RPC timeouts", recording.increase(|at| at.sum("tidings_rpc_timeouts_total", &[])));
}

fn keeps_up(wan: Wan, rate: u64, max_lag: f64) {
    let seconds = choose(25, 90);
    let cluster = start_cluster(wan, &[]);
    let args = format!("--mode open --rate {rate} --duration {seconds}s {POPULATION}");
    let recording = Recording::of_load(&cluster, &args, WAIT_TIMEOUT);
    recording.print_timeline();

    let mut figures = Figures::default();
    recording.check_served(&mut figures, rate * seconds);
    let is_warm = |at: &Sample| recording.report.offset_secs(at.unix_millis) >= WARM_UP;
    let reported = recording.max(|at| if is_warm(at) { at.lag() } else { 0.0 });
    let observed = recording.max(|at| if is_warm(at) { observed_lag(&recording, at) } else { 0.0 });
    for (name, lag) in [("max lag after 10 s", reported), ("max lag of the record count after 10 s", observed)] {
        figures.check(name, format!("{lag:.2} s"), format!("< {max_lag} s"), lag < max_lag);
    }
    figures.zero("samples with the link down", recording.samples.iter().filter(|at| at.is_link_down()).count() as u64);
    let trips = recording.increase(|at| at.sum("tidings_rpc_circuit_breaker_trips_total", &[]));
    figures.zero("circuit breaker trips", trips as u64);
    check_wire(&mut figures, &cluster, wan, &recording, 60.0);
    recording.check_convergence(&mut figures);
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn cubic_160ms_no_loss() {
    keeps_up(Wan::round_trip_millis(160), 20_000, MAX_LAG);
}

#[test]
#[ignore = "acceptance"]
fn cubic_160ms_light_loss() {
    keeps_up(Wan::round_trip_millis(160).loss_percent(0.1), 20_000, MAX_LAG);
}

#[test]
#[ignore = "acceptance"]
fn cubic_160ms_heavy_loss() {
    keeps_up(Wan::round_trip_millis(160).loss_percent(1.0), 5_000, MAX_LAG);
}

#[test]
#[ignore = "acceptance"]
fn bbr_160ms_heavy_loss() {
    keeps_up(Wan::round_trip_millis(160).loss_percent(1.0).congestion_control("bbr"), 20_000, MAX_LAG);
}

/// The rate is that of 30 million peers.
#[test]
#[ignore = "acceptance"]
fn cubic_400ms_heavy_loss() {
    keeps_up(Wan::round_trip_millis(400).loss_percent(1.0), 16_666, MAX_DISTANT_LAG);
}

/// One TCP connection would need about 40 seconds for this burst.
#[test]
#[ignore = "needs root, ip, ss"]
fn burst_is_sent_once() {
    let wan = Wan::round_trip_millis(160).loss_percent(1.0);
    let cluster = start_cluster(wan, &[]);
    let recording = Recording::of_load(&cluster, "--fill --duration 0s --peers 100000 --swarms 100000", WAIT_TIMEOUT);
    recording.print_timeline();
    let mut figures = Figures::default();
    // Less than two copies of a record, with room for the gossip and pings of a slow run.
    check_wire(&mut figures, &cluster, wan, &recording, 75.0);
    recording.check_convergence(&mut figures);
    figures.assert_passed();
}
