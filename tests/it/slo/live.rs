//! Injects faults into a six-node cluster and checks which alerts are delivered.

use std::fs;
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::{Cluster, NO_HEDGING, SIX_NODES};
use tidings_testkit::disk::Disk;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::tls::write_certificate;
use tidings_testkit::wait::{wait_for, wait_until};

use super::dashboards::{self, Query};
use crate::slo::monitoring::{Alerts, Monitoring, shortened};
use crate::slo::rules;

#[test]
#[ignore = "needs root, ip, mount, prometheus, prometheus-alertmanager"]
fn faults_page_and_maintenance_does_not() {
    // Monitoring runs in the us region.
    Network::Namespaces(Namespaces::new(&REGIONS)).within("us", |network| Scenario::start(network).run());
}

/// A cluster and its monitoring.
struct Scenario {
    monitoring: Monitoring,
    cluster: Cluster,
    // Declared before `files`, so that it is unmounted before its directory is removed.
    disk: Disk,
    files: TempDir,
}

impl Scenario {
    fn start(network: Network) -> Self {
        let files = TempDir::new().unwrap();
        let disk = Disk::tmpfs(files.path().join("ap-2"), 32 << 20);
        let settings = ["node.snapshot_interval=1s", "telemetry.sample_ratio=1", NO_HEDGING];
        let cluster = Cluster::new(network, &settings);
        write_certificate(files.path(), &cluster.network.ip("ap-1").to_string(), 2100);
        let ca = files.path().join("cert.pem");
        let [ap, https] = ["udp", "https"].map(|scheme| format!("{scheme}://{}/announce", cluster.announce("ap-1")));
        let probes = [("udp_announce", ap.clone()), ("dns", ap), ("certificate", https)];
        let monitoring = Monitoring::start(&cluster, &probes, &ca);
        let mut scenario = Self { monitoring, cluster, disk, files };
        for node in SIX_NODES {
            scenario.start_node(node);
        }
        scenario.cluster.wait_ready();
        scenario
    }

    fn start_node(&mut self, node: &str) {
        let file = |key: &str, name: &str| format!("{key}=\"{}\"", self.files.path().join(name).display());
        let mut settings = vec![file("node.data_dir", node)];
        if node == "ap-1" {
            settings.extend([file("tls.cert_file", "cert.pem"), file("tls.key_file", "key.pem")]);
        }
        self.cluster.start_node_with(node, &settings);
    }

    fn run(mut self) {
        self.monitoring.wait_value("sum(up)", 9.0);
        for (at, node) in SIX_NODES.iter().enumerate() {
            let tracker = self.cluster.announce(node);
            http::announce(tracker, &[at as u8; 20], 7000, "");
            http::scrape(tracker, &[[at as u8; 20]]);
        }
        every_query_returns_data(&self.monitoring);
        self.check_exemplar();
        assert_eq!(self.monitoring.pages(), Alerts::new(), "a healthy cluster must not page");
        self.rolling_restart();

        self.cluster.signal("eu-1", Signal::KILL);
        self.expect_pages(&[("TidingsNodeDown", "eu-1")]);
        self.start_node("eu-1");
        self.expect_resolved();

        self.cluster.signal("us-1", Signal::STOP);
        self.expect_pages(&[("TidingsNodeDown", "us-1")]);
        self.cluster.signal("us-1", Signal::CONT);
        self.expect_resolved();

        self.cluster.network.namespaces().isolate("eu");
        self.expect_pages(&[("TidingsNodeDown", "eu-1"), ("TidingsNodeDown", "eu-2")]);
        self.cluster.network.namespaces().heal();
        self.expect_resolved();

        // An expired certificate pages; a full disk is a ticket for the next working day.
        let host = self.cluster.network.ip("ap-1").to_string();
        write_certificate(self.files.path(), &host, 2020);
        let filler = self.disk.path().join("filler");
        fs::write(&filler, vec![1; 30 << 20]).unwrap();
        let target = format!("https://{}/announce", self.cluster.announce("ap-1"));
        self.expect_pages(&[("TidingsHttpsCertificateExpiring", &target), ("TidingsProbeFailing", &target)]);
        let full = ("TidingsDiskNearlyFull".to_owned(), self.cluster.admin("ap-2").to_string());
        wait_until("a full disk is a ticket", || self.monitoring.tickets().contains(&full));
        write_certificate(self.files.path(), &host, 2100);
        fs::remove_file(filler).unwrap();
        self.expect_resolved();
        wait_until("the ticket ends", || !self.monitoring.tickets().contains(&full));
    }

    /// Stops a node gracefully and restarts it once all other nodes see it as down.
    fn rolling_restart(&mut self) {
        self.cluster.stop("eu-2");
        self.monitoring.wait_value("max(tidings_cluster_node_alive{node=\"eu-2\"})", 0.0);
        self.monitoring.wait_value("count(ALERTS_FOR_STATE{alertname=\"TidingsNodeDown\"}) or vector(0)", 0.0);
        self.start_node("eu-2");
        self.cluster.wait_ready();
        assert_eq!(self.monitoring.pages(), Alerts::new(), "a rolling restart must not page");
    }

    /// Waits for the expected pages and asserts that there are no others.
    fn expect_pages(&self, expected: &[(&str, &str)]) {
        let expected: Alerts = expected.iter().map(|(name, about)| ((*name).into(), (*about).into())).collect();
        wait_until(&format!("pages: {expected:?}"), || self.monitoring.pages().is_superset(&expected));
        assert_eq!(self.monitoring.pages(), expected);
    }

    fn expect_resolved(&self) {
        wait_until("all pages end", || self.monitoring.pages().is_empty());
        self.cluster.wait_ready();
    }

    fn check_exemplar(&self) {
        let id = wait_for("an exemplar", || {
            let series = self.monitoring.exemplars("tidings_announce_duration_seconds_bucket");
            series.first()?["exemplars"][0]["labels"]["trace_id"].as_str().map(str::to_owned)
        });
        let admin = self.cluster.admin("us-1").to_string();
        let output = Command::new(binary()).args(["trace", &id, "--admin", &admin]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("\nannounce "), "{id}: {output:?}");
    }
}

/// Checks every dashboard query and recording rule that has no documented reason to be empty.
fn every_query_returns_data(monitoring: &Monitoring) {
    let recorded = rules();
    let recorded = recorded.lines().filter_map(|line| line.trim_start().strip_prefix("- record: "));
    let mut queries: Vec<String> = recorded.filter(|name| !name.contains("ratio_rate")).map(str::to_owned).collect();
    let needs_data = |query: &Query| query.no_value.as_ref().is_none_or(|text| text.contains("prober"));
    let needed = dashboards::queries().into_iter().filter(needs_data);
    queries.extend(needed.map(|query| shortened(&query.expr)));
    for query in queries {
        wait_until(&format!("{query} returns data"), || !monitoring.query(&query).is_empty());
    }
}
