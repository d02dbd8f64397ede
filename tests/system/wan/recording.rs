//! Loads one of two distant nodes, and records the metrics of both until their copies are equal.

use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_common::clock::{Clock, SystemClock};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::Figures;
use tidings_testkit::load::{LISTEN_ON_LOOPBACK, Load};
use tidings_testkit::load_report::Report;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::network::Network;

pub const SENDER: &str = "eu-1";
pub const RECEIVER: &str = "us-1";
/// So many peers that nearly every announce adds a record.
pub const POPULATION: &str = "--peers 10000000 --swarms 1500000 --sources 512";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

pub fn start_cluster(wan: Wan, settings: &[&str]) -> Cluster {
    Cluster::start_on(
        Network::wan(&[("eu", "us", wan)]),
        &[RECEIVER, SENDER],
        &[settings, &[LISTEN_ON_LOOPBACK]].concat(),
    )
}

pub struct Sample {
    pub unix_millis: u64,
    pub sender: Metrics,
    pub receiver: Metrics,
    /// IP bytes that the sender and the receiver have sent, including lost packets.
    pub wire: [f64; 2],
}

impl Sample {
    fn take(cluster: &Cluster) -> Self {
        let sent = |(from, to)| cluster.network.namespaces().traffic(from, to).sent as f64;
        // In this order, a slow scrape cannot look like lag.
        Self {
            sender: cluster.metrics(SENDER),
            unix_millis: SystemClock::start().now().wall_millis,
            receiver: cluster.metrics(RECEIVER),
            wire: [("eu", "us"), ("us", "eu")].map(sent),
        }
    }

    /// Sums a metric over both nodes.
    pub fn sum(&self, name: &str, labels: &[&str]) -> f64 {
        self.sender.sum(name, labels) + self.receiver.sum(name, labels)
    }

    pub fn lag(&self) -> f64 {
        self.sender.sum("tidings_replication_lag_seconds", &[])
    }

    pub fn is_link_down(&self) -> bool {
        self.sum("tidings_rpc_link_up", &[]) < 2.0 || self.sum("tidings_cluster_node_alive", &[]) < 2.0
    }

    fn has_converged(&self) -> bool {
        self.sender.store_totals() == self.receiver.store_totals()
    }
}

pub struct Recording {
    /// From before the load until the copies are equal.
    pub samples: Vec<Sample>,
    pub report: Report,
    /// Time from the end of the load to the last sample.
    catch_up: Duration,
}

impl Recording {
    /// Runs a load, then waits at most `timeout` for the copies to converge.
    pub fn of_load(cluster: &Cluster, args: &str, timeout: Duration) -> Self {
        let mut samples = vec![Sample::take(cluster)];
        let mut load = Load::local(cluster, "eu", args);
        while load.is_running() {
            samples.push(Sample::take(cluster));
            sleep(SAMPLE_INTERVAL);
        }
        let ended = Instant::now();
        loop {
            sleep(SAMPLE_INTERVAL);
            samples.push(Sample::take(cluster));
            if samples.last().is_some_and(Sample::has_converged) || ended.elapsed() > timeout {
                return Self { samples, report: load.finish(), catch_up: ended.elapsed() };
            }
        }
    }

    pub fn increase(&self, value: impl Fn(&Sample) -> f64) -> f64 {
        value(self.samples.last().unwrap()) - value(&self.samples[0])
    }

    pub fn max(&self, value: impl Fn(&Sample) -> f64) -> f64 {
        self.samples.iter().map(value).fold(0.0, f64::max)
    }

    pub fn time_of(&self, sample: &Sample) -> Duration {
        Duration::from_millis(sample.unix_millis.saturating_sub(self.samples[0].unix_millis))
    }

    /// Returns the numbers of received records that were new and that were redundant.
    pub fn merged(&self) -> [f64; 2] {
        ["new", "redundant"].map(|it| self.increase(|at| at.sum("tidings_replication_merged_records_total", &[it])))
    }

    pub fn print_timeline(&self) {
        println!("second    lag  sender records  receiver records  MB sent  MB pulled");
        for sample in self.samples.iter().step_by(self.samples.len().div_ceil(30)) {
            let second = self.time_of(sample).as_secs();
            let lag = sample.lag();
            let sent = sample.wire[0] / 1e6;
            let sender = sample.sender.records();
            let receiver = sample.receiver.records();
            let pulled = sample.sum("tidings_cluster_pulled_bytes_total", &[]) / 1e6;
            println!("{second:6} {lag:6.2} {sender:15} {receiver:17} {sent:8.1} {pulled:10.1}");
        }
    }

    pub fn check_convergence(&self, figures: &mut Figures) {
        let last = self.samples.last().unwrap();
        let value = format!("{:?}, {:.1?} after the load", last.receiver.store_totals(), self.catch_up);
        let bound = last.sender.store_totals();
        let passed = last.has_converged() && last.sender.records() > 0.0;
        figures.check("receiver's swarms, leechers, seeders, tombstones", value, format!("{bound:?}"), passed);
    }

    /// Checks that the node served the intended load, without which the other figures mean nothing.
    pub fn check_served(&self, figures: &mut Figures, requests: u64) {
        let served = self.report.responses();
        let bound = requests * 99 / 100;
        figures.timing("requests served", served, format!("≥ {bound}"), served >= bound);
    }
}
