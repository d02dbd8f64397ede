//! End-to-end tests of `tidings demo`.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};

use procfs::process::all_processes;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tidings_testkit::binary::{binary, command};
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::Process;
use tidings_testkit::wait::{assert_converges, wait_for, wait_until};
use tidings_testkit::{http, readme};

/// A demo process with a private runtime directory.
struct Demo {
    process: Process,
    runtime: TempDir,
}

impl Demo {
    fn start(runtime: TempDir, args: &[&str]) -> Self {
        let mut command = command(None);
        command.args(["demo", "--no-input"]).args(args);
        Self::spawn(runtime, command).ready()
    }

    fn spawn(runtime: TempDir, mut command: Command) -> Self {
        command.env("XDG_RUNTIME_DIR", runtime.path());
        Self { process: Process::start("the demo", command), runtime }
    }

    fn ready(self) -> Self {
        self.process.wait_until("the demo is ready", || self.process.log().contains("are ready after"));
        self
    }

    fn dir(&self) -> PathBuf {
        self.runtime.path().join("tidings-demo")
    }

    /// Runs the program as from a second terminal.
    fn run(&self, args: &[&str]) -> Output {
        command(None).args(args).env("XDG_RUNTIME_DIR", self.runtime.path()).output().unwrap()
    }

    /// Runs a demo subcommand, asserts success and parses its JSON output.
    fn control(&self, args: &[&str]) -> Value {
        let output = self.run(&[&["demo"], args, &["--json"]].concat());
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{args:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_str(&text).unwrap()
    }

    /// Performs an action and asserts that the cluster converged with no client errors or lost peers.
    fn act(&self, args: &[&str]) -> Value {
        let report = self.control(args);
        let expected = if args.contains(&"--slow") { "not_needed" } else { "reached" };
        assert_eq!(report["convergence"]["state"], expected, "{report}");
        assert_eq!(report["clients"]["errors"], 0, "{report}");
        assert!(report["clients"]["responses"].as_u64() > Some(0), "{report}");
        assert!(report["peers"]["acknowledged"].as_u64() > Some(0), "{report}");
        // A node stores at most half of the 100 announces per second.
        let excused = if args[0] == "kill" { tidings_testkit::load_report::excused_losses(50) } else { 0 };
        assert!(report["peers"]["missing"].as_u64().unwrap() <= excused, "{report}");
        report
    }

    /// The state of a node according to `status`.
    fn state(&self, id: &str) -> String {
        let status = self.control(&["status"]);
        let nodes = status["cluster"]["nodes"].as_array().unwrap();
        let node = nodes.iter().find(|node| node["id"] == id);
        node.map_or("unknown".into(), |node| node["state"].as_str().unwrap().to_owned())
    }

    /// Waits until the initial fill has reached every node.
    fn wait_replicated(&self, peers: u64) {
        wait_until("all nodes have peers", || {
            let status = self.control(&["status"]);
            let nodes = status["cluster"]["nodes"].as_array().unwrap();
            !nodes.is_empty() && nodes.iter().all(|node| node["peers"].as_u64() >= Some(peers))
        });
    }

    fn children(&self) -> Vec<ProcessId> {
        let parent = self.process.pid().as_raw_pid();
        let children = all_processes().unwrap().flatten().filter_map(|process| process.stat().ok());
        children
            .filter(|stat| stat.ppid == parent)
            .map(|stat| ProcessId { pid: stat.pid, start: stat.starttime })
            .collect()
    }
}

/// A process ID with its start time, to guard against PID reuse.
struct ProcessId {
    pid: i32,
    start: u64,
}

impl ProcessId {
    fn is_alive(&self) -> bool {
        let stat = procfs::process::Process::new(self.pid).and_then(|process| process.stat());
        stat.is_ok_and(|stat| stat.starttime == self.start && stat.state != 'Z')
    }
}

#[test]
#[ignore = "slow"]
fn survives_failures_and_cleans_up() {
    let demo = Demo::start(TempDir::new().unwrap(), &["--nodes", "4", "--regions", "2", "--rate", "100"]);
    let children = demo.children();
    assert_eq!(children.len(), 4, "{}", demo.process.log());

    demo.wait_replicated(500);
    check_round_trips(&demo);
    let killed = demo.act(&["kill", "eu-1"]);
    assert_eq!(killed["action"], "eu-1 was killed.");
    wait_until("eu-1 is shown as down", || demo.state("eu-1") == "down");
    assert_eq!(demo.control(&["status"])["stopped"], serde_json::json!(["eu-1"]));
    demo.act(&["restart", "eu-1"]);
    wait_until("eu-1 is shown as up", || demo.state("eu-1") == "up");

    demo.act(&["cut", "us"]);
    assert_eq!(demo.control(&["status"])["cut"], serde_json::json!(["us"]));
    check_status_and_trace_during_cut(&demo);
    demo.act(&["heal"]);

    let console =
        demo.process.log().lines().find_map(|line| line.strip_prefix("Console: http://").map(str::to_owned)).unwrap();
    let (admin, path) = console.split_once('/').unwrap();
    assert_eq!(http::get(admin.parse().unwrap(), &format!("/{path}")).status, 200, "{console}");

    for (args, message) in [
        (&["demo", "kill", "eu-9"][..], "unknown node eu-9; expected one of eu-1"),
        (&["demo", "heal"], "no region is cut off"),
        (&["demo"], "a demo is already running"),
    ] {
        let output = demo.run(args);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && text.contains(message), "{args:?}: {text}");
    }

    demo.process.shut_down();
    assert!(!children.iter().any(ProcessId::is_alive), "a node is left");
    assert!(!demo.dir().exists(), "files are left");
    assert!(demo.process.log().contains("Demo stopped after"), "{}", demo.process.log());
}

fn check_round_trips(demo: &Demo) {
    assert!(demo.process.log().contains("Simulated round trips: eu-us 90 ms"), "{}", demo.process.log());
    let status = demo.control(&["status"]);
    let admin = status["admin_urls"][0].as_str().unwrap().trim_start_matches("http://").parse().unwrap();
    assert_converges("whether eu-2, us-1 and us-2 are far from eu-1", [Some(false), Some(true), Some(true)], || {
        let report = http::get(admin, "/api/v1/nodes").json();
        let links = report["nodes"][0]["report"]["links"].as_array().unwrap();
        ["eu-2", "us-1", "us-2"]
            .map(|id| Some(links.iter().find(|it| it["node"] == id)?["p50_millis"].as_f64()? >= 90.0))
    });
}

/// Requires `us` to be cut off from `eu`.
fn check_status_and_trace_during_cut(demo: &Demo) {
    let status = demo.control(&["status"]);
    let urls = status["admin_urls"].as_array().unwrap();
    let admin: Vec<&str> = urls.iter().map(|url| url.as_str().unwrap().trim_start_matches("http://")).collect();
    let node = |view: &Value, id: &str| {
        let nodes = view["nodes"].as_array().unwrap();
        nodes.iter().find(|node| node["id"] == id).cloned().unwrap_or_else(|| panic!("no {id} in {view}"))
    };
    // The link to us-2 breaks before gossip marks the node down.
    let view = wait_for("both sides respond and us-2 is down", || {
        let view = demo.control(&["status"])["cluster"].clone();
        let all = ["eu-1", "eu-2", "us-1", "us-2"];
        let loaded = all.iter().all(|id| node(&view, id)["announces_per_second"].as_f64() > Some(0.0));
        (loaded && node(&view, "us-2")["state"] == "down").then_some(view)
    });
    assert!(node(&view, "us-2")["peers"].as_u64() > Some(0), "{view}");

    let hash = "5eed".repeat(10);
    let output = demo.run(&["trace", "announce", &hash, "--admin", admin[0], "--wait", "30s"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("partition.announce"), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "slow"]
fn console_names_a_slow_node() {
    let demo = Demo::start(TempDir::new().unwrap(), &["--nodes", "3", "--regions", "1", "--rate", "60"]);
    assert_eq!(demo.act(&["pause", "eu-3", "--slow"])["action"], "eu-3 was slowed down.");
    let status = demo.control(&["status"]);
    assert_eq!(status["slow"], serde_json::json!(["eu-3"]));

    let admin = status["admin_urls"][0].as_str().unwrap().trim_start_matches("http://").parse().unwrap();
    wait_until("the overview names it", || http::get(admin, "/console/").text().contains("eu-3 has been starved"));

    demo.act(&["resume", "eu-3"]);
    assert_eq!(demo.control(&["status"])["slow"], serde_json::json!([]));
}

#[test]
fn status_fails_until_the_demo_accepts_actions() {
    let runtime = TempDir::new().unwrap();
    let mut command = command(None);
    command.args(["demo", "--nodes", "2", "--regions", "1", "--rate", "20"]);
    let demo = Demo::spawn(runtime, command);
    wait_until("the status succeeds", || demo.run(&["demo", "status"]).status.success());
    demo.control(&["kill", "eu-2"]);
}

#[test]
fn suggested_commands_work() {
    let demo = Demo::start(TempDir::new().unwrap(), &["--nodes", "2", "--regions", "1", "--rate", "20"]);
    let output = demo.process.log();
    let after = |prefix: &str| output.lines().find_map(|line| line.strip_prefix(prefix)).unwrap();
    let (admin, path) = after("Console: http://").split_once('/').unwrap();
    let doctor = demo.run(&["doctor", "--admin", admin, "--json"]);
    let report: Value = serde_json::from_slice(&doctor.stdout).unwrap();
    assert!(report["conditions"].is_array(), "{report}");

    let (kill, _) = after("In another terminal: tidings ").split_once(',').unwrap();
    assert!(demo.run(&Vec::from_iter(kill.split(' '))).status.success());
    assert_eq!(http::get(admin.parse().unwrap(), &format!("/{path}")).status, 200);
}

/// A namespace gives the demo the addresses that the README shows.
#[test]
#[ignore = "needs root, ip, curl"]
fn readme_transcript_runs_literally() {
    let host = Namespace::with_loopback();
    let start = &readme::steps("Quick start")[0].command;
    let args = start.strip_prefix("cargo ").unwrap().split('#').next().unwrap().split_whitespace();
    let mut command = host.command(&binary());
    command.args(args);
    let demo = Demo::spawn(TempDir::new().unwrap(), command).ready();
    let clone = TempDir::new().unwrap();
    fs::create_dir_all(clone.path().join("target/debug")).unwrap();
    symlink(binary(), clone.path().join("target/debug/tidings")).unwrap();

    let steps = readme::steps("Losing a node");
    let script: String = steps.iter().map(|step| format!("{}\n", step.command)).collect();
    let mut shell = host.command("bash".as_ref());
    shell.args(["-ec", &script]).current_dir(clone.path()).env("XDG_RUNTIME_DIR", demo.runtime.path());
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let printed = String::from_utf8(output.stdout).unwrap();
    let shown: Vec<_> = steps.iter().flat_map(|step| &step.output).collect();
    assert!(shown.iter().any(|line| line.ends_with("which returned 1 peer.")));
    for line in shown {
        let is_printed = match line.split_whitespace().next() {
            None | Some("…") => true,
            Some("Announced") => printed.contains(line),
            Some("Clients") => printed.contains(" 0 errors, ") && printed.contains("; 0 of "),
            // A span must be on the same node, so the announce must have been forwarded to its owner.
            Some(_) if line.ends_with('|') => {
                let span = |line: &str| line.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
                printed.lines().any(|printed| span(printed) == span(line))
            }
            // The rest of the line has times and IDs.
            Some(word) => printed.lines().any(|line| line.split_whitespace().next() == Some(word)),
        };
        assert!(is_printed, "{line:?} is not in\n{printed}");
    }
}

#[test]
#[ignore = "needs root, ip"]
fn port_in_use_is_named_before_any_node_starts() {
    let host = Namespace::with_loopback();
    let _other_tracker = host.enter(|| UdpSocket::bind("0.0.0.0:6969").unwrap());
    let runtime = TempDir::new().unwrap();
    let output = host.command(&binary()).arg("demo").env("XDG_RUNTIME_DIR", runtime.path()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.starts_with("error: the demo needs UDP port 6969; stop") && error.lines().count() == 1, "{error}");
}

#[test]
#[ignore = "slow"]
fn sigkill_leaves_no_orphans() {
    let mut demo = Demo::start(TempDir::new().unwrap(), &["--nodes", "2", "--regions", "1", "--rate", "50"]);
    let children = demo.children();
    assert_eq!(children.len(), 2);
    demo.wait_replicated(100);
    // Paused nodes must die with the demo too.
    demo.act(&["pause", "eu-2"]);
    demo.process.signal(Signal::KILL);
    demo.process.wait();
    wait_until("the nodes have ended", || !children.iter().any(ProcessId::is_alive));
    assert!(demo.dir().join("eu-1.log").exists());
    let refused = demo.run(&["demo", "status"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("no demo is running"), "{refused:?}");

    let runtime = std::mem::replace(&mut demo.runtime, TempDir::new().unwrap());
    let next = Demo::start(runtime, &["--nodes", "1", "--regions", "1"]);
    assert!(!next.dir().join("eu-2.log").exists(), "the previous demo's files remain");
    next.control(&["quit"]);
    assert!(next.process.wait().success());
    assert!(!next.dir().exists());
}

#[test]
#[ignore = "slow"]
fn private_demo_keeps_counting_after_a_kill() {
    let demo = Demo::start(TempDir::new().unwrap(), &["--private", "--nodes", "2", "--regions", "1", "--rate", "40"]);
    let output = demo.process.log();
    let command: Vec<_> =
        output.lines().find_map(|line| line.strip_prefix("Totals: tidings ")).unwrap().split(' ').collect();
    let uploaded = || {
        let users: Value = serde_json::from_slice(&demo.run(&[&command[..], &["--json"]].concat()).stdout).unwrap();
        users.as_array().unwrap().iter().map(|user| user["totals"]["uploaded"].as_u64().unwrap()).min().unwrap()
    };
    wait_until("all users have uploaded", || uploaded() > 0);
    let report = demo.control(&["kill", "eu-2"]);
    assert_eq!(report["clients"]["errors"], 0);
    assert!(report["credit"]["acknowledged_bytes"].as_u64() > Some(0), "{report}");
    assert_eq!(report["credit"]["missing_bytes"], 0, "{report}");
    wait_until("the credit is printed", || demo.process.log().contains("; 0 B of "));
    let before = uploaded();
    wait_until("the totals grow", || uploaded() > before);
}
