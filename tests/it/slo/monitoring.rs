//! A monitoring stack of Prometheus, Alertmanager and a prober, with accelerated rules.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::http;
use tidings_testkit::process::Process;
use tidings_testkit::route::free_tcp_addr;
use tidings_testkit::wait::wait_for;

use crate::slo::{read, rules};

/// Divisor for all durations in the rules.
const SPEEDUP: u32 = 30;

/// Delivered, unresolved alerts as `(name, subject)`. The subject is a node, target or instance.
pub type Alerts = BTreeSet<(String, String)>;

#[derive(Default)]
struct Sent {
    pages: Alerts,
    tickets: Alerts,
}

/// Prometheus, Alertmanager and a prober, killed when dropped.
pub struct Monitoring {
    prometheus: SocketAddr,
    sent: Arc<Mutex<Sent>>,
    _processes: Vec<Process>,
    _dir: TempDir,
}

impl Monitoring {
    /// Scrapes all six nodes and runs the `(module, target)` probes, which trust the certificates in `ca`.
    pub fn start(cluster: &Cluster, probes: &[(&str, String)], ca: &Path) -> Self {
        let dir = TempDir::new().unwrap();
        let path = |name: &str| dir.path().join(name);
        let [prometheus, alertmanager, prober] = [(); 3].map(|()| free_tcp_addr());
        let (webhook, sent) = receiver();

        fs::write(path("rules.yml"), shortened(&rules())).unwrap();
        let routes = read("deploy/observability/alertmanager.yml");
        let routes = routes.replace("group_wait: 10s", "group_wait: 0s").replace("group_wait: 30s", "group_wait: 0s");
        let routes = routes.replace("group_interval: 5m", "group_interval: 1s");
        fs::write(path("alertmanager.yml"), routes.replace("127.0.0.1:9099", &webhook.to_string())).unwrap();
        let nodes = SIX_NODES.map(|node| cluster.admin(node));
        let probes = probes.iter().map(|(module, target)| {
            let labels =
                json!({"instance": format!("{module} {target}"), "__param_module": module, "__param_target": target});
            json!({"targets": [prober], "labels": labels})
        });
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yml"],
            "alerting": {"alertmanagers": [{"static_configs": [{"targets": [alertmanager]}]}]},
            "scrape_configs": [
                {"job_name": "tidings", "static_configs": [{"targets": nodes}]},
                {"job_name": "tidings-probe", "metrics_path": "/probe", "static_configs": probes.collect::<Vec<_>>()},
            ],
        });
        fs::write(path("prometheus.yml"), config.to_string()).unwrap();

        let mut probe = command(None);
        probe.args(["probe", "--listen", &prober.to_string(), "--vantage", "test", "--ca"]).arg(ca);
        let mut server = Command::new("prometheus");
        server.arg(format!("--config.file={}", path("prometheus.yml").display()));
        server.arg(format!("--storage.tsdb.path={}", path("prometheus").display()));
        server.arg(format!("--web.listen-address={prometheus}")).arg("--query.lookback-delta=10s");
        server.arg("--enable-feature=exemplar-storage");
        let processes =
            vec![Process::spawn(probe), start_alertmanager(dir.path(), alertmanager), Process::spawn(server)];
        Self { prometheus, sent, _processes: processes, _dir: dir }
    }

    pub fn pages(&self) -> Alerts {
        self.sent.lock().unwrap().pages.clone()
    }

    pub fn tickets(&self) -> Alerts {
        self.sent.lock().unwrap().tickets.clone()
    }

    /// Runs an instant query. The result is empty while Prometheus is unavailable.
    pub fn query(&self, expr: &str) -> Vec<Value> {
        self.get("query", expr)["result"].as_array().cloned().unwrap_or_default()
    }

    /// The exemplars of a metric, by series.
    pub fn exemplars(&self, metric: &str) -> Vec<Value> {
        self.get("query_exemplars?start=0&end=9999999999", metric).as_array().cloned().unwrap_or_default()
    }

    /// Returns the `data` field of an API response, or null while Prometheus is unavailable.
    fn get(&self, path: &str, expr: &str) -> Value {
        let escaped: String = expr.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let separator = if path.contains('?') { '&' } else { '?' };
        let request = format!("GET /api/v1/{path}{separator}query={escaped}");
        let Ok(reply) = http::send(self.prometheus, &request, "") else { return Value::Null };
        let body = reply.text();
        // The body may be chunked.
        let json = body.find('{').and_then(|at| serde_json::from_str::<Value>(&body[at..=body.rfind('}')?]).ok());
        let Some(mut json) = json else { return Value::Null };
        assert_eq!(json["status"], "success", "{expr}: {json}");
        json["data"].take()
    }

    pub fn wait_value(&self, expr: &str, value: f64) {
        wait_for(&format!("{expr} is {value}"), || {
            let found = self.query(expr).first()?["value"][1].as_str()?.parse::<f64>().ok()?;
            (found == value).then_some(())
        });
    }
}

impl Drop for Monitoring {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("alerts: {:#?}", self.query("ALERTS"));
        }
    }
}

/// Starts Alertmanager with `dir/alertmanager.yml`. Its state also goes to `dir`.
pub fn start_alertmanager(dir: &Path, addr: SocketAddr) -> Process {
    let mut command = Command::new("prometheus-alertmanager");
    command.arg(format!("--config.file={}", dir.join("alertmanager.yml").display()));
    command.arg(format!("--storage.path={}", dir.join("alertmanager").display()));
    command.arg(format!("--web.listen-address={addr}")).arg("--cluster.listen-address=");
    Process::spawn(command)
}

/// Starts a webhook receiver for Alertmanager.
fn receiver() -> (SocketAddr, Arc<Mutex<Sent>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let sent = Arc::new(Mutex::new(Sent::default()));
    let shared = sent.clone();
    // Ends with the process.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut request = Vec::new();
            let mut chunk = [0; 4096];
            let (is_page, body) = loop {
                let len = stream.read(&mut chunk).unwrap();
                request.extend_from_slice(&chunk[..len]);
                let text = String::from_utf8_lossy(&request).into_owned();
                let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
                let length =
                    head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
                if len == 0 || length.is_some_and(|length: usize| body.len() >= length) {
                    break (head.starts_with("POST /page"), body.to_owned());
                }
            };
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").unwrap();
            let json: Value = serde_json::from_str(&body).unwrap();
            let mut sent = shared.lock().unwrap();
            let Sent { pages, tickets } = &mut *sent;
            let alerts = if is_page { pages } else { tickets };
            for alert in json["alerts"].as_array().unwrap() {
                let label = |name: &str| alert["labels"][name].as_str().map(str::to_owned);
                let about = label("node").or_else(|| label("target")).or_else(|| label("instance"));
                let alert_and_subject = (label("alertname").unwrap(), about.unwrap_or_default());
                match alert["status"].as_str() {
                    Some("resolved") => alerts.remove(&alert_and_subject),
                    _ => alerts.insert(alert_and_subject),
                };
            }
        }
    });
    (addr, sent)
}

/// Rules with all windows and `for` durations divided by [`SPEEDUP`], and evaluated every second.
pub fn shortened(text: &str) -> String {
    let divide = |duration: &str| {
        let (number, unit) = duration.split_at(duration.len() - 1);
        let seconds = match unit {
            "s" => 1,
            "m" => 60,
            "h" => 3600,
            _ => 86_400,
        };
        let number: Option<u32> = number.parse().ok();
        // A rate needs a few samples.
        number.map(|number| format!("{}s", (number * seconds).div_ceil(SPEEDUP).max(4)))
    };
    let mut out = String::new();
    for line in text.lines() {
        if line.trim() == "interval: 30s" {
            out += "  interval: 1s\n";
        } else if let Some((before, duration)) = line.split_once("for: ") {
            out += &format!("{before}for: {}\n", divide(duration).unwrap_or_else(|| duration.to_owned()));
        } else {
            let mut parts = line.split('[');
            out += parts.next().unwrap_or_default();
            for part in parts {
                let (duration, rest) = part.split_once(']').unwrap_or((part, ""));
                let short = divide(duration);
                out += &short.map_or_else(|| format!("[{part}"), |short| format!("[{short}]{rest}"));
            }
            out.push('\n');
        }
    }
    out
}
