//! Cluster overhead: forwarded versus local announces, replication traffic, and handoff and repair speed.
//!
//! Nodes and the load generator run as local processes. Cost is the total CPU time of all nodes. Rounds are interleaved
//! and results are medians.

#![expect(clippy::disallowed_methods, reason = "measures real processes in real time")]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use tidings_testkit::binary::binary;
use tidings_testkit::comparison::median;
use tidings_testkit::http;
use tidings_testkit::pinned::{LOAD_CORE, Pinned, SERVER_CORE};

const ROUNDS: usize = 5;
/// Duration of one measurement.
const WINDOW: Duration = Duration::from_secs(6);
/// Timeout for the cluster to reach an expected state.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let bench = Bench { binary: binary(), dir: dir.path().to_owned() };
    bench.make_keys()?;
    bench.routing()?;
    bench.replication()?;
    bench.handoff()?;
    bench.repair()
}

struct Bench {
    binary: PathBuf,
    dir: PathBuf,
}

/// A node process. Its id and ports are derived from `number`.
struct Node {
    process: Pinned,
    number: u16,
}

impl Bench {
    fn make_keys(&self) -> Result<()> {
        let mut command = Command::new(&self.binary);
        command.args(["cluster", "keys", "init"]).arg(self.dir.join("keys")).args(["--node", "n1", "--node", "n2"]);
        let output = command.output().context("cannot run tidings cluster keys")?;
        if !output.status.success() {
            bail!("tidings cluster keys: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(())
    }

    /// Starts a node, with `settings` overriding the benchmark's defaults.
    fn node(&self, number: u16, cluster: bool, settings: &[&str]) -> Result<Node> {
        let mut all = vec![
            format!("node.id=n{number}"),
            format!("announce.udp_listen=[\"127.0.0.1:{}\"]", 46_900 + number),
            "announce.http_listen=[]".into(),
            "announce.threads=1".into(),
            format!("admin.listen=127.0.0.1:{}", 47_000 + number),
        ];
        if cluster {
            all.extend([
                format!("cluster.gossip_listen=127.0.0.1:{}", 47_100 + number),
                format!("cluster.rpc_listen=127.0.0.1:{}", 47_200 + number),
                "cluster.seeds=[\"127.0.0.1:47101\", \"127.0.0.1:47102\"]".into(),
                format!("cluster.keys_dir={}", self.dir.join("keys").join(format!("n{number}")).display()),
            ]);
        }
        all.extend(settings.iter().map(|&setting| setting.to_owned()));
        let args = std::iter::once("serve".to_owned()).chain(all.into_iter().flat_map(|it| ["--set".to_owned(), it]));
        let name = format!("n{number}");
        let process = Pinned::spawn(SERVER_CORE, &name, &self.dir, &self.binary, args, Stdio::null())?;
        Ok(Node { process, number })
    }

    /// Runs the load generator against a node and returns the number of responses.
    fn load(&self, target: u16, time: Duration, more: &[&str]) -> Result<f64> {
        let mut command = Command::new("taskset");
        command.args(["-c", &LOAD_CORE.to_string()]).arg(&self.binary).args(["load", "--json", "--target"]);
        command.arg(format!("udp://127.0.0.1:{}", 46_900 + target));
        command.args(["--duration", &format!("{}s", time.as_secs())]).args(more);
        let output = command.output().context("cannot run tidings load")?;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)
            .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
        let responses =
            ["/load/requests/responses", "/fill/requests/responses"].iter().find_map(|path| report.pointer(path));
        responses.and_then(serde_json::Value::as_f64).with_context(|| format!("no response count in {report}"))
    }

    /// Measures the nodes' CPU time per response under saturating load, in microseconds.
    fn cost(&self, nodes: &mut [Node]) -> Result<f64> {
        // As many requests in flight as on a busy tracker, so that frontends and links handle them in batches.
        const MIX: [&str; 8] = ["--swarms", "20000", "--peers", "100000", "--sources", "8", "--window", "128"];
        // Warm up until every peer is stored.
        self.load(1, Duration::from_secs(2), &MIX)?;
        let cpu = |nodes: &[Node]| nodes.iter().map(|node| node.process.cpu_seconds()).sum::<Result<f64>>();
        let before = cpu(nodes)?;
        let responses = self.load(1, WINDOW, &MIX)?;
        let spent = cpu(nodes)? - before;
        nodes.iter_mut().try_for_each(|node| node.process.check_alive())?;
        Ok(spent / responses * 1e6)
    }

    fn routing(&self) -> Result<()> {
        let mut costs: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
        for round in 1..=ROUNDS {
            let mut standalone = [self.node(1, false, &[])?];
            wait(&standalone[0])?;
            let local = self.cost(&mut standalone)?;
            drop(standalone);
            // No replicas, and nearly all partitions on the second node.
            let one = "cluster.replicas_per_region=1";
            let mut pair =
                [self.node(1, true, &[one, "cluster.weight=1"])?, self.node(2, true, &[one, "cluster.weight=100"])?];
            wait_held(&pair, 256)?;
            let routed = self.cost(&mut pair)?;
            let shares = metrics(1)?;
            let share = shares[r#"tidings_routed_announces_total{route="region"}"#]
                / shares[r#"tidings_requests_total{transport="udp",family="ipv4",action="announce",outcome="ok",reason="served"}"#];
            drop(pair);
            // Announces that were not routed cost as much as local ones.
            let routed = (routed - (1.0 - share) * local) / share;
            println!(
                "routing {round}/{ROUNDS}: local {local:.2} µs, routed {routed:.2} µs, ratio {:.2} ({:.0} % routed)",
                routed / local,
                share * 100.0
            );
            costs.entry("local").or_default().push(local);
            costs.entry("routed").or_default().push(routed);
            costs.entry("ratio").or_default().push(routed / local);
        }
        println!(
            "\n| Announce | CPU of all nodes | of local |\n| --- | ---: | ---: |\n| local | {:.2} µs | 1.00 |\n\
             | routed to another node | {:.2} µs | {:.2} |\n",
            median(costs["local"].clone()),
            median(costs["routed"].clone()),
            median(costs["ratio"].clone())
        );
        Ok(())
    }

    fn replication(&self) -> Result<()> {
        println!("| Replicated renewals | Records per announce | Bytes per announce |\n| --- | ---: | ---: |");
        let short: &[&str] = &["announce.interval=5s", "announce.min_interval=1s", "announce.peer_ttl=8s"];
        for (name, settings) in [("one per quarter TTL", &[][..]), ("all (TTL of 8 s)", short)] {
            let pair = [self.node(1, true, settings)?, self.node(2, true, settings)?];
            wait_held(&pair, 256)?;
            let mix = ["--mode", "open", "--rate", "10000", "--swarms", "5000", "--peers", "25000"];
            // Warm up. Afterwards each peer renews about every three seconds.
            self.load(1, Duration::from_secs(6), &mix)?;
            let before = replicated()?;
            let responses = self.load(1, Duration::from_secs(12), &mix)?;
            std::thread::sleep(Duration::from_millis(500));
            let after = replicated()?;
            println!("| {name} | {:.2} | {:.1} |", (after.0 - before.0) / responses, (after.1 - before.1) / responses);
        }
        println!();
        Ok(())
    }

    fn handoff(&self) -> Result<()> {
        let first = self.node(1, true, &[])?;
        wait_held(std::slice::from_ref(&first), 256)?;
        self.load(1, Duration::from_secs(20), &["--swarms", "100000", "--peers", "400000", "--sources", "8"])?;
        let peers = held(1)?;
        let began = Instant::now();
        // Dropping a node kills it, so keep both until the metrics are read.
        let nodes = [first, self.node(2, true, &[])?];
        wait_held(&nodes, 256)?;
        let took = began.elapsed().as_secs_f64();
        let pulled = metrics(2)?;
        let records = pulled[r#"tidings_cluster_pulled_records_total{purpose="handoff"}"#];
        let bytes = pulled[r#"tidings_cluster_pulled_bytes_total{purpose="handoff"}"#];
        println!(
            "| Handoff of {peers:.0} peers | |\n| --- | ---: |\n| time from node start | {took:.1} s |\n\
             | records per second | {:.0} |\n| bytes per record | {:.1} |\n",
            records / took,
            bytes / records.max(1.0)
        );
        Ok(())
    }

    /// Pauses a node until its hint queue overflows, then measures the repair by anti-entropy.
    fn repair(&self) -> Result<()> {
        let settings = ["limits.max_hint_queue_size=64KiB"];
        let nodes = [self.node(1, true, &settings)?, self.node(2, true, &settings)?];
        wait_held(&nodes, 256)?;
        let fill = ["--fill", "--swarms", "100000", "--sources", "8"];
        self.load(1, Duration::ZERO, &[&fill[..], &["--peers", "400000"]].concat())?;
        wait_equal()?;
        nodes[1].process.signal(Signal::STOP)?;
        self.load(1, Duration::ZERO, &[&fill[..], &["--peers", "100000", "--seed", "2"]].concat())?;
        let all = held(1)?;
        nodes[1].process.signal(Signal::CONT)?;
        let began = Instant::now();
        let before = held(2)?;
        wait_equal()?;
        let took = began.elapsed().as_secs_f64();
        let pulled = metrics(2)?;
        let [records, bytes] = ["records", "bytes"]
            .map(|what| pulled[&format!("tidings_cluster_pulled_{what}_total{{purpose=\"repair\"}}")]);
        println!(
            "| Repair of {:.0} of {all:.0} peers | |\n| --- | ---: |\n| time from resume | {took:.1} s |\n\
             | records per second | {:.0} |\n| bytes per record | {:.1} |\n",
            all - before,
            records / took,
            bytes / records.max(1.0)
        );
        Ok(())
    }
}

/// Number of peers stored on a node.
fn held(node: u16) -> Result<f64> {
    Ok(metrics(node)?.iter().filter(|(name, _)| name.starts_with("tidings_peers{")).map(|(_, it)| it).sum())
}

/// Waits until both nodes hold the same number of peers.
fn wait_equal() -> Result<()> {
    until("both nodes have equal peer counts", || {
        held(1).ok().zip(held(2).ok()).is_some_and(|(one, two)| one > 0.0 && one == two)
    })
}

/// Records and bytes that both nodes have replicated to each other.
fn replicated() -> Result<(f64, f64)> {
    let sum = |name: &str| -> Result<f64> {
        let both = [metrics(1)?, metrics(2)?];
        Ok(both.iter().flatten().filter(|(it, _)| it.starts_with(name)).map(|(_, value)| value).sum())
    };
    Ok((sum("tidings_replication_delivered_records_total{")?, sum("tidings_replication_delivered_bytes_total{")?))
}

fn wait(node: &Node) -> Result<()> {
    until("the node is up", || metrics(node.number).is_ok())
}

/// Waits until every partition has an owner and each node holds its assigned partitions.
fn wait_held(nodes: &[Node], partitions: u16) -> Result<()> {
    until("the nodes hold all partitions", || {
        let mut owned = 0.0;
        for node in nodes {
            let Ok(metrics) = metrics(node.number) else { return false };
            let role = |role: &str| metrics.get(&format!("tidings_cluster_partitions{{role=\"{role}\"}}")).copied();
            let up = metrics.get(r#"tidings_cluster_members{state="up"}"#).copied();
            if up != Some(nodes.len() as f64) || role("held") != role("assigned") {
                return false;
            }
            owned += role("owned").unwrap_or_default();
        }
        owned == f64::from(partitions)
    })
}

fn until(what: &str, mut holds: impl FnMut() -> bool) -> Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while !holds() {
        if Instant::now() > deadline {
            bail!("timed out after {READY_TIMEOUT:?} waiting until {what}");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn metrics(number: u16) -> Result<BTreeMap<String, f64>> {
    let text = http::send(([127, 0, 0, 1], 47_000 + number).into(), "GET /metrics", "")?.text();
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    Ok(lines
        .filter_map(|line| line.rsplit_once(' '))
        .filter_map(|(name, value)| Some((name.into(), value.parse().ok()?)))
        .collect())
}
