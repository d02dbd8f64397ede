//! Runs the runbook's commands as written, against a healthy cluster and with injected faults.

use std::fs;
use std::path::Path;

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::{binary, edge_binary};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::tls::write_certificate;
use tidings_testkit::wait::wait_until;

use crate::slo::read;
use crate::slo::runbook::{sections, spans};

/// Programs that are safe to run. Others (`dig`, `sysctl`, `chronyc`, `perf`) contact other hosts or modify this one.
const PROGRAMS: [&str; 9] = ["curl", "df", "du", "ls", "nstat", "openssl", "ss", "tidings", "tidings-edge"];
/// Host names used in the runbook.
const HOSTS: [(&str, &str); 2] = [("10.77.1.1", "eu.example.org"), ("10.77.2.1", "us.example.org")];
const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
/// Subcommands that ask the node on their host.
const ADMIN_COMMANDS: [&str; 8] =
    ["cluster emergency", "cluster leave", "cluster remove", "config set", "report", "status", "torrents", "trace"];

#[test]
#[ignore = "needs root, ip, curl, openssl, nstat, ss"]
fn runbook_commands_work() {
    let mut fixture = Fixture::new();
    let runbook = read("docs/guide/runbook.md");
    let mut commands = commands(&runbook);
    // `leave` runs last because it stops the node.
    commands.sort_by_key(|command| command.starts_with("tidings cluster leave"));
    assert!(commands.len() > 20, "{commands:#?}");
    // `cluster remove` and `cluster restore` need a node that is down.
    let changes_members = |command: &str| {
        ["leave", "remove", "restore"].iter().any(|name| command.starts_with(&format!("tidings cluster {name}")))
    };
    for command in commands.iter().filter(|command| !changes_members(command)) {
        let (code, text) = fixture.run("eu-1", command);
        assert_eq!(code, Some(0), "{command}: {text}");
    }
    fixture.faults(&runbook);

    let leave = commands.last().unwrap();
    let (code, text) = fixture.run("eu-1", leave);
    assert!(code == Some(0) && leave.starts_with("tidings cluster leave"), "{leave}: {text}");
    assert!(fixture.cluster.wait_for_exit("eu-1").success());
}

/// Extracts the distinct commands in order, reducing probe counts to save time.
fn commands(text: &str) -> Vec<String> {
    let joined = text.replace("\\\n", " ");
    let blocks = joined.lines().filter_map(|line| line.trim().strip_prefix("$ ")).map(str::to_owned);
    let mut found = Vec::new();
    for command in blocks.chain(spans(&joined)) {
        let command = command
            .split("   #")
            .next()
            .unwrap()
            .trim()
            .replace("--count 100", "--count 2")
            .replace("--count 20", "--count 2");
        let mut words = command.split_whitespace();
        let program = words.next().unwrap_or_default();
        // `tidings probe` and the like name a command; `curl -u …` shows an option.
        let is_whole = match program {
            "tidings" => words.count() > 1,
            "tidings-edge" => words.count() > 0,
            "curl" => command.contains("http://"),
            _ => true,
        };
        if PROGRAMS.contains(&program) && is_whole && !found.contains(&command) {
            found.push(command);
        }
    }
    found
}

/// The runbook's example cluster and an operator's home directory.
struct Fixture {
    cluster: Cluster,
    home: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let network = Namespaces::new(&REGIONS);
        network.set_hosts(&HOSTS);
        let mut cluster = Cluster::new(Network::Namespaces(network), &[]);
        let home = TempDir::new().unwrap();
        std::os::unix::fs::symlink(binary(), home.path().join("tidings")).unwrap();
        std::os::unix::fs::symlink(edge_binary(), home.path().join("tidings-edge")).unwrap();
        write_certificate(home.path(), HOSTS[0].1, 2100);
        let file = |key: &str, name: &str| format!("{key}=\"{}\"", home.path().join(name).display());
        let settings = [
            "announce.http_listen=[\"10.77.1.1:6969\", \"10.77.1.1:443\"]".to_owned(),
            file("tls.cert_file", "cert.pem"),
            file("tls.key_file", "key.pem"),
            file("admin.token_file", "admin-token"),
        ];
        cluster.start_node_with("eu-1", &settings);
        let drained = home.path().join("drained").display().to_string();
        // Without BIRD, the agent only checks.
        let agent = tidings_edge::EXAMPLE.replace("/var/lib/tidings-edge/drained", &drained);
        let agent =
            agent.replace("[\"vip_up\", \"vip6_up\"]", "[]").replace("[\"vip_fallback\", \"vip6_fallback\"]", "[]");
        fs::write(home.path().join("tidings-edge.toml"), agent).unwrap();
        for node in NODES[1..].iter() {
            cluster.start_node(node);
        }
        cluster.wait_ready();
        let fixture = Self { cluster, home };
        let (code, text) = fixture.run("eu-1", "tidings cluster keys init ~/tracker-keys --node eu-1 eu-2 us-1");
        assert_eq!(code, Some(0), "{text}");
        fixture
    }

    /// Runs a shell command as on a node's host. Returns its exit code and output.
    fn run(&self, node: &str, command: &str) -> (Option<i32>, String) {
        // Commands that query the prober or the edge agent get one for their duration.
        let prober = "tidings probe --listen 127.0.0.1:7080 --target udp://eu.example.org:6969 --interval 1s \
                      >/dev/null & \
                      until curl -so /dev/null http://127.0.0.1:7080/healthz; do sleep 0.02; done; ";
        let agent = "tidings-edge run --config ~/tidings-edge.toml >/dev/null & \
                     until curl -so /dev/null http://127.0.0.1:7081/healthz; do sleep 0.02; done; ";
        let prober = match command {
            command if command.contains("127.0.0.1:7080") => prober,
            command if command.contains("127.0.0.1:7081") => agent,
            _ => "",
        };
        let command = command.replace("tidings-edge resume", "tidings-edge resume --config ~/tidings-edge.toml");
        let command = command.replace("config set", "config set --dry-run");
        let command = command.replace("KEY=VALUE", "announce.max_numwant=80");
        let command = command.replace("/var/lib/tidings/authority", "~/tracker-keys");
        // The nodes of a region share a namespace, so their admin APIs and tokens are not in the default places.
        let admin = self.cluster.admin(node).to_string();
        let mut command = command.replace("127.0.0.1:7070", &admin);
        if ADMIN_COMMANDS.iter().any(|name| command.starts_with(&format!("tidings {name}"))) {
            command += &format!(" --admin {admin}");
            if node == "eu-1" {
                command += " --token-file ~/admin-token";
            }
        }
        let command = command.replace("PID", &self.cluster.pid("eu-1").to_string());
        let mut shell = self.cluster.network.command(&node[..2], Path::new("bash"));
        shell.args(["-c", &format!("set -o pipefail; trap 'kill $(jobs -p) 2>/dev/null' EXIT; {prober}{command}")]);
        let path = std::env::var("PATH").unwrap();
        shell.env("PATH", format!("{}:{path}", self.home.path().display())).env("HOME", self.home.path());
        shell.env("SSL_CERT_FILE", self.home.path().join("cert.pem")).current_dir(&self.home);
        let output = shell.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        (output.status.code(), text)
    }

    /// Waits for a command from a section of the runbook to produce the expected exit code and output.
    fn expect(&self, runbook: &str, heading: &str, node: &str, command: &str, code: i32, text: &str) {
        let section = sections(runbook).into_iter().find(|(name, _)| *name == heading);
        assert!(section.unwrap().1.contains(&format!("`{command}`")), "{heading} has no `{command}`");
        let mut last = String::new();
        wait_until(&format!("{heading}: {command} ends with {code} and prints {text:?}"), || {
            let (ended, printed) = self.run(node, command);
            let is_expected = ended == Some(code) && printed.contains(text);
            if printed != last {
                println!("{heading}: {command} ({ended:?})\n{printed}");
                last = printed;
            }
            is_expected
        });
    }

    /// Causes faults, and checks that the runbook's commands confirm them.
    fn faults(&mut self, runbook: &str) {
        let status = "tidings status";
        let probe = "tidings probe --target udp://eu.example.org:6969";

        self.cluster.signal("eu-1", Signal::STOP);
        self.expect(runbook, "TidingsProbeFailing", "us-1", probe, 1, "timed out");
        self.expect(runbook, "node_down", "eu-2", status, 1, "down");
        self.cluster.signal("eu-1", Signal::CONT);
        self.expect(runbook, "node_down", "eu-2", status, 0, "eu-1");

        let Network::Namespaces(network) = &self.cluster.network else { unreachable!("the fixture uses namespaces") };
        network.isolate("us");
        self.expect(runbook, "network_fault", "eu-1", status, 1, "down");
        network.heal();
        self.expect(runbook, "stale_replies", "eu-1", status, 0, "us-1");

        let https = "tidings probe --target https://eu.example.org/announce";
        write_certificate(self.home.path(), HOSTS[0].1, 2020);
        self.expect(runbook, "TidingsHttpsCertificateExpiring", "eu-1", https, 1, "expired");
        write_certificate(self.home.path(), HOSTS[0].1, 2100);
        self.expect(runbook, "TidingsHttpsCertificateExpiring", "eu-1", https, 0, "");

        self.cluster.signal("eu-2", Signal::KILL);
        let remove = "tidings cluster remove eu-2";
        self.expect(runbook, "node_down", "eu-1", remove, 0, "Removed eu-2");
        self.expect(runbook, "network_fault", "eu-1", status, 0, "left");
    }
}
