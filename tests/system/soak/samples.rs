//! The time series of a run, in memory and in a CSV file.

use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::path::Path;

use tidings_testkit::cluster::Cluster;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::network::REGIONS;

use super::{NODES, minutes};

/// Further columns of the file, to explain a run afterwards.
const COUNTERS: [&str; 5] = [
    "tidings_records_expired_total",
    "tidings_cluster_pulled_bytes_total",
    "tidings_cluster_digest_mismatches_total",
    "tidings_cluster_digest_rebuilds_total",
    "tidings_replication_dropped_records_total",
];

/// Returns `None` if the node is down or cannot report.
pub fn scrape(cluster: &Cluster, node: &str) -> Option<Metrics> {
    cluster.get(node, "/metrics").filter(|text| text.starts_with('#')).map(|text| Metrics::parse(&text))
}

pub struct Sample {
    node: &'static str,
    pub minute: f64,
    pub peers: f64,
    pub records: f64,
    pub resident_bytes: f64,
    /// Towards the node that is furthest behind, in seconds.
    pub lag: f64,
    cpu_seconds: f64,
    written_bytes: f64,
    /// IP bytes from the node's region to the others.
    region_sent_bytes: f64,
}

pub struct Samples {
    all: Vec<Sample>,
    file: File,
}

impl Samples {
    pub fn create(path: &Path) -> Self {
        let mut file = File::create(path).unwrap();
        let columns = "node,minute,peers,records,resident_bytes,lag,cpu_seconds,written_bytes,region_sent_bytes";
        writeln!(file, "{columns},{}", COUNTERS.join(",")).unwrap();
        Self { all: Vec::new(), file }
    }

    /// Adds a sample, unless the node does not respond.
    pub fn take(&mut self, cluster: &Cluster, node: &'static str, minute: f64) {
        let Some(metrics) = scrape(cluster, node) else { return };
        let sum = |name| metrics.sum(name, &[]);
        let region = node.split_once('-').unwrap().0;
        let others = REGIONS.iter().filter(|other| **other != region);
        let it = Sample {
            node,
            minute,
            peers: sum("tidings_peers"),
            records: metrics.records(),
            resident_bytes: sum("process_resident_memory_bytes"),
            lag: NODES.iter().map(|to| metrics.sum("tidings_replication_lag_seconds", &[to])).fold(0.0, f64::max),
            cpu_seconds: sum("process_cpu_seconds_total"),
            written_bytes: cluster.process(node).io().map_or(f64::NAN, |io| io.write_bytes as f64),
            region_sent_bytes: others.map(|to| cluster.network.namespaces().traffic(region, to).sent as f64).sum(),
        };
        let values =
            [it.peers, it.records, it.resident_bytes, it.lag, it.cpu_seconds, it.written_bytes, it.region_sent_bytes];
        let values: Vec<_> = values.iter().chain(&COUNTERS.map(sum)).map(f64::to_string).collect();
        writeln!(self.file, "{node},{minute:.2},{}", values.join(",")).unwrap();
        self.all.push(it);
    }

    /// Returns a node's samples within a window of minutes.
    pub fn of(&self, node: &str, window: Range<f64>) -> Vec<&Sample> {
        self.all.iter().filter(|it| it.node == node && window.contains(&it.minute)).collect()
    }

    /// Returns NaN, which meets no bound, if the window is empty.
    pub fn median(&self, node: &str, window: Range<f64>, value: fn(&Sample) -> f64) -> f64 {
        let mut values: Vec<_> = self.of(node, window).into_iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
    }

    pub fn summary(&self, node: &str, window: Range<f64>) -> String {
        let samples = self.of(node, window);
        let [first, .., last] = samples[..] else { return "no samples".into() };
        let seconds = minutes(last.minute - first.minute).as_secs_f64();
        format!(
            "{:.3} cores, {:.0} kB/s to disk, {:.0} kB/s out of its region, max lag {:.2} s",
            (last.cpu_seconds - first.cpu_seconds) / seconds,
            (last.written_bytes - first.written_bytes) / seconds / 1e3,
            (last.region_sent_bytes - first.region_sent_bytes) / seconds / 1e3,
            samples.iter().map(|it| it.lag).fold(0.0, f64::max),
        )
    }
}
