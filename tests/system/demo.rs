//! `tidings demo` and `tidings top`, as their users run them.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Output};

use procfs::process::{Process, all_processes};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tidings_testkit::binary::command;
use tidings_testkit::http;
use tidings_testkit::wait::{wait_for, wait_until};

/// A demo with a runtime directory of its own.
struct Demo {
    child: Child,
    runtime: TempDir,
}

impl Demo {
    fn start(runtime: TempDir, args: &[&str]) -> Self {
        let mut command = command(None);
        let log = |name: &str| File::create(runtime.path().join(name)).unwrap();
        command.args(["demo", "--no-input"]).args(args).env("XDG_RUNTIME_DIR", runtime.path());
        let child = command.stdout(log("stdout")).stderr(log("stderr")).spawn().unwrap();
        let mut demo = Self { child, runtime };
        wait_until("the demo is ready", || {
            let ended = demo.child.try_wait().unwrap();
            assert!(ended.is_none(), "the demo ended with {ended:?}: {}", demo.output());
            demo.output().contains("are ready after")
        });
        demo
    }

    /// All that it has printed.
    fn output(&self) -> String {
        ["stdout", "stderr"].map(|name| fs::read_to_string(self.runtime.path().join(name)).unwrap()).concat()
    }

    fn dir(&self) -> PathBuf {
        self.runtime.path().join("tidings-demo")
    }

    /// Runs the program as from a second terminal.
    fn run(&self, args: &[&str]) -> Output {
        command(None).args(args).env("XDG_RUNTIME_DIR", self.runtime.path()).output().unwrap()
    }

    /// The answer of a command that must succeed, as JSON.
    fn ask(&self, args: &[&str]) -> Value {
        let output = self.run(&[&["demo"], args, &["--json"]].concat());
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{args:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_str(&text).unwrap()
    }

    /// Causes a fault or ends one, and checks that the nodes noticed and clients did not.
    fn act(&self, args: &[&str]) -> Value {
        let outcome = self.ask(args);
        assert!(outcome["noticed_seconds"].is_number(), "{outcome}");
        assert_eq!(outcome["clients"]["errors"], 0, "{outcome}");
        assert!(outcome["clients"]["answers"].as_u64() > Some(0), "{outcome}");
        assert!(outcome["peers"]["acknowledged"].as_u64() > Some(0), "{outcome}");
        assert_eq!(outcome["peers"]["missing"], 0, "{outcome}");
        outcome
    }

    /// The state of a node according to `status`.
    fn state(&self, id: &str) -> String {
        let status = self.ask(&["status"]);
        let nodes = status["cluster"]["nodes"].as_array().unwrap();
        let node = nodes.iter().find(|node| node["id"] == id);
        node.map_or("unknown".into(), |node| node["state"].as_str().unwrap().to_owned())
    }

    /// Waits until every working node has this many peers, so that none of them is lost with a node: on a busy machine, replies
    /// may be sent before the replica has acknowledged.
    fn wait_replicated(&self, peers: u64) {
        wait_until("all peers are on all nodes", || {
            let status = self.ask(&["status"]);
            let nodes = status["cluster"]["nodes"].as_array().unwrap();
            !nodes.is_empty() && nodes.iter().all(|node| node["peers"].as_u64() >= Some(peers))
        });
    }

    /// Its child processes.
    fn children(&self) -> Vec<Started> {
        let parent = self.child.id().cast_signed();
        let children = all_processes().unwrap().flatten().filter_map(|process| process.stat().ok());
        children
            .filter(|stat| stat.ppid == parent)
            .map(|stat| Started { pid: stat.pid, start: stat.starttime })
            .collect()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    fn wait_end(&mut self) -> ExitStatus {
        wait_for("the demo ends", || self.child.try_wait().unwrap())
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            println!("--- the demo\n{}", self.output());
        }
    }
}

/// A process, with its start time to tell it from a later one with the same id.
struct Started {
    pid: i32,
    start: u64,
}

impl Started {
    fn is_there(&self) -> bool {
        let stat = Process::new(self.pid).and_then(|process| process.stat());
        stat.is_ok_and(|stat| stat.starttime == self.start && stat.state != 'Z')
    }
}

#[test]
fn clients_see_no_errors_when_a_node_is_killed_and_nothing_is_left() {
    let mut demo = Demo::start(TempDir::new().unwrap(), &["--nodes", "4", "--regions", "2", "--rate", "100"]);
    let children = demo.children();
    assert_eq!(children.len(), 4, "{}", demo.output());

    demo.wait_replicated(4000);
    let killed = demo.act(&["kill", "eu-1"]);
    assert_eq!(killed["action"], "eu-1 was killed.");
    wait_until("eu-1 is shown as down", || demo.state("eu-1") == "down");
    assert_eq!(demo.ask(&["status"])["stopped"], serde_json::json!(["eu-1"]));
    demo.act(&["restart", "eu-1"]);
    wait_until("eu-1 is shown as up", || demo.state("eu-1") == "up");

    demo.act(&["cut", "us"]);
    assert_eq!(demo.ask(&["status"])["cut"], serde_json::json!(["us"]));
    top_shows_what_each_side_sees(&demo);
    demo.act(&["heal"]);

    let console =
        demo.output().lines().find_map(|line| line.strip_prefix("Console: http://").map(str::to_owned)).unwrap();
    let (ops, path) = console.split_once('/').unwrap();
    assert_eq!(http::get(ops.parse().unwrap(), &format!("/{path}")).status, 200, "{console}");

    for (args, says) in [
        (&["demo", "kill", "eu-9"][..], "there is no node eu-9: name one of eu-1"),
        (&["demo", "heal"], "no region is cut off"),
        (&["demo"], "a demo of yours runs already"),
    ] {
        let output = demo.run(args);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && text.contains(says), "{args:?}: {text}");
    }

    demo.signal(Signal::TERM);
    assert!(demo.wait_end().success(), "{}", demo.output());
    assert!(!children.iter().any(Started::is_there), "a node is left");
    assert!(!demo.dir().exists(), "files are left");
    assert!(demo.output().contains("The demo ends after"), "{}", demo.output());
}

/// While `us` is cut off from `eu`.
fn top_shows_what_each_side_sees(demo: &Demo) {
    let status = demo.ask(&["status"]);
    let urls = status["ops_urls"].as_array().unwrap();
    let ops: Vec<&str> = urls.iter().map(|url| url.as_str().unwrap().trim_start_matches("http://")).collect();
    let node = |view: &Value, id: &str| {
        let nodes = view["nodes"].as_array().unwrap();
        nodes.iter().find(|node| node["id"] == id).cloned().unwrap_or_else(|| panic!("no {id} in {view}"))
    };
    // The link to us-2 breaks before gossip sees it down, and a busy machine may be late with either.
    let view = wait_for("each side answers, and eu-1 sees us-2 down", || {
        let output = demo.run(&["top", "--json", "--ops", ops[0], "--ops", ops[3], "--ops", "127.0.0.1:1"]);
        let view: Value = serde_json::from_slice(&output.stdout).ok()?;
        let all = ["eu-1", "eu-2", "us-1", "us-2"];
        let loaded = all.iter().all(|id| node(&view, id)["announces_per_second"].as_f64() > Some(0.0));
        (loaded && node(&view, "us-2")["state"] == "down").then_some(view)
    });
    assert!(node(&view, "us-2")["peers"].as_u64() > Some(0) && node(&view, "us-2")["p99_ms"].is_number(), "{view}");
    let unanswered: Vec<_> = view["unanswered"].as_array().unwrap().iter().map(|it| it["ops"].clone()).collect();
    assert_eq!(unanswered, ["127.0.0.1:1"]);

    let text = wait_for("eu-1 sees us-1 down", || {
        let output = demo.run(&["top", "--once", "--sort", "state", "--ops", ops[0]]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.contains("us-1  us      down").then_some(text)
    });
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[0].starts_with("NODE  REGION  STATE"), "{text}");
    assert!(lines[1].starts_with("us-1  us      down") && lines[3].starts_with("eu-1  eu      up"), "{text}");
    assert!(text.contains("us: 0 of 2 nodes up"), "{text}");

    let hash = "5eed".repeat(10);
    let output = demo.run(&["trace", "announce", &hash, "--ops", ops[0], "--wait", "30s"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("partition.announce"), "{text}{}", String::from_utf8_lossy(&output.stderr));

    let output = demo.run(&["top", "--once", "--ops", "127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("no answer from 127.0.0.1:1"));
}

#[test]
fn nothing_runs_on_after_sigkill_and_the_next_demo_removes_the_files() {
    let mut demo = Demo::start(TempDir::new().unwrap(), &["--nodes", "2", "--regions", "1", "--rate", "50"]);
    let children = demo.children();
    assert_eq!(children.len(), 2);
    demo.wait_replicated(2000);
    // Paused processes end with the demo, too.
    demo.act(&["pause", "eu-2"]);
    demo.signal(Signal::KILL);
    demo.wait_end();
    wait_until("the nodes have ended", || !children.iter().any(Started::is_there));
    assert!(demo.dir().join("eu-1.log").exists());
    let refused = demo.run(&["demo", "status"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("no demo of yours runs"), "{refused:?}");

    let runtime = std::mem::replace(&mut demo.runtime, TempDir::new().unwrap());
    let mut next = Demo::start(runtime, &["--nodes", "1", "--regions", "1"]);
    assert!(!next.dir().join("eu-2.log").exists(), "files of the one before are left");
    next.ask(&["quit"]);
    assert!(next.wait_end().success());
    assert!(!next.dir().exists());
}
