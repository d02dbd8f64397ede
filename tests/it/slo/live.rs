//! Six real nodes in three regions with faults, and the alerts that are sent.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_common::slo;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::{Cluster, SIX};
use tidings_testkit::http;
use tidings_testkit::namespace;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::skipped::{missing_program, skipped};
use tidings_testkit::wait::{wait_for, wait_until};

use crate::slo::watch::{Alerts, Watch, shortened};
use crate::slo::{rules, write_certificate};

#[test]
fn each_fault_pages_its_alert_alone_and_planned_work_pages_no_one() {
    let program = ["prometheus", "prometheus-alertmanager", "mount"].into_iter().find_map(missing_program);
    if let Some(missing) = program.or_else(namespace::missing) {
        return skipped("each_fault_pages_its_alert_alone", &missing);
    }
    // Operators are in the region us.
    Network::Namespaces(Namespaces::new(&REGIONS)).within("us", |network| Scene::start(network).play());
}

/// A cluster and its monitoring.
struct Scene {
    watch: Watch,
    cluster: Cluster,
    // The disk is unmounted before the folder that it is in goes.
    disk: Disk,
    files: TempDir,
}

impl Scene {
    fn start(network: Network) -> Self {
        let files = TempDir::new().unwrap();
        let disk = Disk::mount(files.path().join("ap-2"));
        let settings = ["node.snapshot_interval=1", "telemetry.sample_ratio=1"];
        let cluster = Cluster::new(network, &settings);
        write_certificate(files.path(), &cluster.network.ip("ap-1").to_string(), 2100);
        let ca = files.path().join("cert.pem");
        let [ap, https] = ["udp", "https"].map(|scheme| format!("{scheme}://{}/announce", cluster.announce("ap-1")));
        let probes = [("udp_announce", ap.clone()), ("dns", ap), ("certificate", https)];
        let watch = Watch::start(&cluster, &probes, &ca);
        let mut scene = Self { watch, cluster, disk, files };
        SIX.iter().for_each(|node| scene.start_node(node));
        scene.cluster.wait_ready();
        scene
    }

    fn start_node(&mut self, node: &str) {
        let file = |key: &str, name: &str| format!("{key}=\"{}\"", self.files.path().join(name).display());
        let mut settings = vec![file("node.data_dir", node)];
        if node == "ap-1" {
            settings.extend([file("tls.cert", "cert.pem"), file("tls.key", "key.pem")]);
        }
        self.cluster.start_node_with(node, &settings);
    }

    fn play(mut self) {
        self.watch.wait_value("sum(up)", 9.0);
        for (at, node) in SIX.iter().enumerate() {
            let tracker = self.cluster.announce(node);
            http::announce(tracker, &[at as u8; 20], 7000, "");
            http::scrape(tracker, &[[at as u8; 20]]);
        }
        every_query_returns_data(&self.watch);
        self.an_exemplar_leads_to_its_trace();
        assert_eq!(self.watch.pages(), Alerts::new(), "of a healthy cluster");
        self.rolling_restart();

        self.cluster.signal("eu-1", Signal::KILL);
        self.expect_pages(&[("TidingsNodeDown", "eu-1")]);
        self.start_node("eu-1");
        self.expect_end();

        self.cluster.signal("us-1", Signal::STOP);
        self.expect_pages(&[("TidingsNodeDown", "us-1")]);
        self.cluster.signal("us-1", Signal::CONT);
        self.expect_end();

        self.namespaces().cut_off("eu");
        self.expect_pages(&[("TidingsNodeDown", "eu-1"), ("TidingsNodeDown", "eu-2")]);
        self.namespaces().heal();
        self.expect_end();

        // An expired certificate pages; a full disk is a ticket for the next working day.
        let host = self.cluster.network.ip("ap-1").to_string();
        write_certificate(self.files.path(), &host, 2020);
        self.disk.fill();
        let target = format!("https://{}/announce", self.cluster.announce("ap-1"));
        self.expect_pages(&[("TidingsHttpsCertificateExpiring", &target), ("TidingsProbeFailing", &target)]);
        let full = ("TidingsDiskNearlyFull".to_owned(), format!("{}:7070", self.cluster.network.ip("ap-2")));
        wait_until("a full disk is a ticket", || self.watch.tickets().contains(&full));
        write_certificate(self.files.path(), &host, 2100);
        self.disk.clear();
        self.expect_end();
        wait_until("the ticket ends", || !self.watch.tickets().contains(&full));
    }

    fn namespaces(&self) -> &Namespaces {
        match &self.cluster.network {
            Network::Namespaces(namespaces) => namespaces,
            Network::Loopback(_) => unreachable!("regions can be cut off"),
        }
    }

    /// Restarts a node as in a rolling restart, once all others have noticed that it is away.
    fn rolling_restart(&mut self) {
        self.cluster.signal("eu-2", Signal::TERM);
        assert!(self.cluster.wait_end("eu-2").success());
        self.watch.wait_value("max(tidings_cluster_node_alive{node=\"eu-2\"})", 0.0);
        self.watch.wait_value("count(ALERTS_FOR_STATE{alertname=\"TidingsNodeDown\"}) or vector(0)", 0.0);
        self.start_node("eu-2");
        self.cluster.wait_ready();
        assert_eq!(self.watch.pages(), Alerts::new(), "of a rolling restart");
    }

    /// Waits for these pages; there may be no others.
    fn expect_pages(&self, expected: &[(&str, &str)]) {
        let expected: Alerts = expected.iter().map(|(name, about)| ((*name).into(), (*about).into())).collect();
        wait_until(&format!("pages: {expected:?}"), || self.watch.pages().is_superset(&expected));
        assert_eq!(self.watch.pages(), expected);
    }

    fn expect_end(&self) {
        wait_until("all pages end", || self.watch.pages().is_empty());
        self.cluster.wait_ready();
    }

    fn an_exemplar_leads_to_its_trace(&self) {
        let id = wait_for("an exemplar", || {
            let series = self.watch.exemplars("tidings_announce_duration_seconds_bucket");
            series.first()?["exemplars"][0]["labels"]["trace_id"].as_str().map(str::to_owned)
        });
        let ops = format!("{}:7070", self.cluster.network.ip("us-1"));
        let output = Command::new(binary()).args(["trace", &id, "--ops", &ops]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("\nannounce "), "{id}: {output:?}");
    }
}

/// Checks each query of the dashboards and each recording rule, except for those with a documented reason to be empty.
fn every_query_returns_data(watch: &Watch) {
    let recorded = rules();
    let recorded = recorded.lines().filter_map(|line| line.trim_start().strip_prefix("- record: "));
    let mut queries: Vec<String> = recorded.filter(|name| !name.contains("ratio_rate")).map(str::to_owned).collect();
    let panels = slo::dashboards().into_iter().flat_map(|dashboard| dashboard.panels);
    let needed =
        panels.flat_map(|panel| panel.queries).filter(|query| query.empty.is_none_or(|why| why.contains("prober")));
    queries.extend(needed.map(|query| shortened(&query.expr)));
    for query in queries {
        wait_until(&format!("{query} returns data"), || !watch.query(&query).is_empty());
    }
}

/// A small disk of its own.
struct Disk(PathBuf);

impl Disk {
    fn mount(path: PathBuf) -> Self {
        fs::create_dir(&path).unwrap();
        let mut mount = Command::new("mount");
        assert!(mount.args(["-t", "tmpfs", "-o", "size=32m", "tidings"]).arg(&path).status().unwrap().success());
        Self(path)
    }

    fn fill(&self) {
        fs::write(self.0.join("full"), vec![1; 30 << 20]).unwrap();
    }

    fn clear(&self) {
        fs::remove_file(self.0.join("full")).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // This fails only if the machine forbids it; then the folder is left behind.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
