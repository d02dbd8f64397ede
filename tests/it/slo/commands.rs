//! The commands of docs/runbook.md, run exactly as written there: on a healthy cluster, and on one with the fault.

use std::fs;
use std::path::Path;

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::namespace;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::skipped::{missing_program, skipped};
use tidings_testkit::wait::wait_until;

use crate::slo::runbook::{sections, spans};
use crate::slo::{read, write_certificate};

/// Programs whose commands are run. Others (`dig`, `sysctl`, `chronyc`, `perf`, …) would ask other hosts, or change this one.
const PROGRAMS: [&str; 8] = ["curl", "df", "du", "ls", "nstat", "openssl", "ss", "tidings"];
/// The names that the runbook gives to addresses of nodes.
const HOSTS: [(&str, &str); 2] = [("10.77.1.1", "eu.example.org"), ("10.77.2.1", "us.example.org")];
const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];

#[test]
fn every_command_of_the_runbook_works() {
    let program = ["curl", "openssl", "nstat", "ss"].into_iter().find_map(missing_program);
    if let Some(missing) = program.or_else(namespace::missing) {
        return skipped("every_command_of_the_runbook_works", &missing);
    }
    let mut desk = Desk::new();
    let runbook = read("docs/runbook.md");
    let mut commands = commands(&runbook);
    // These come last, because a node that has left answers no further commands.
    commands.sort_by_key(|command| command.starts_with("tidings leave"));
    assert!(commands.len() > 20, "{commands:#?}");
    for command in commands.iter().filter(|command| !command.starts_with("tidings leave")) {
        let (code, text) = desk.run("eu", command);
        assert_eq!(code, Some(0), "{command}: {text}");
    }
    desk.faults(&runbook);

    let leave = commands.last().unwrap();
    let (code, text) = desk.run("eu", leave);
    assert!(code == Some(0) && leave.starts_with("tidings leave"), "{leave}: {text}");
    assert!(desk.cluster.wait_end("eu-1").success());
}

/// The commands of a text in their order, without repeats, and with few rounds of probes.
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
            "curl" => command.contains("http://"),
            _ => true,
        };
        if PROGRAMS.contains(&program) && is_whole && !found.contains(&command) {
            found.push(command);
        }
    }
    found
}

/// The cluster of the runbook's examples, and a directory with what an operator has.
struct Desk {
    cluster: Cluster,
    home: TempDir,
}

impl Desk {
    fn new() -> Self {
        let network = Namespaces::new(&REGIONS);
        network.name_hosts(&HOSTS);
        let mut cluster = Cluster::new(Network::Namespaces(network), &[]);
        let home = TempDir::new().unwrap();
        std::os::unix::fs::symlink(binary(), home.path().join("tidings")).unwrap();
        write_certificate(home.path(), HOSTS[0].1, 2100);
        let file = |key: &str, name: &str| format!("{key}=\"{}\"", home.path().join(name).display());
        let settings = [
            "announce.http=[\"10.77.1.1:6969\", \"10.77.1.1:443\"]".to_owned(),
            file("tls.cert", "cert.pem"),
            file("tls.key", "key.pem"),
            file("ops.token_file", "ops-token"),
        ];
        cluster.start_node_with("eu-1", &settings);
        let drained = home.path().join("drained").display().to_string();
        // Without BIRD, the agent only checks.
        let agent = tidings_edge::EXAMPLE.replace("/var/lib/tidings-edge/drained", &drained);
        let agent = agent.replace("[\"vip_up\", \"vip6_up\"]", "[]").replace("[\"vip_floor\", \"vip6_floor\"]", "[]");
        fs::write(home.path().join("tidings-edge.toml"), agent).unwrap();
        NODES[1..].iter().for_each(|node| cluster.start_node(node));
        cluster.wait_ready();
        let desk = Self { cluster, home };
        let (code, text) = desk.run("eu", "tidings keys init ~/tracker-keys --node eu-1 eu-2 us-1");
        assert_eq!(code, Some(0), "{text}");
        desk
    }

    /// Runs a command in a shell of a region. Returns its exit code and what it printed.
    fn run(&self, region: &str, command: &str) -> (Option<i32>, String) {
        // The prober of the examples runs as long as the command.
        let prober = "tidings probe --listen 127.0.0.1:7080 --target udp://eu.example.org:6969 --every 1s >/dev/null & \
                      until curl -so /dev/null http://127.0.0.1:7080/healthz; do sleep 0.02; done; ";
        // And so does the agent of the site.
        let agent = "tidings edge run --config ~/tidings-edge.toml >/dev/null & \
                     until curl -so /dev/null http://127.0.0.1:7081/healthz; do sleep 0.02; done; ";
        let prober = match command {
            command if command.contains("127.0.0.1:7080") => prober,
            command if command.contains("127.0.0.1:7081") => agent,
            _ => "",
        };
        let command = command.replace("/etc/tidings-edge.toml", "~/tidings-edge.toml");
        let command = command.replace("PID", &self.cluster.pid("eu-2").to_string());
        let mut shell = self.cluster.network.command(region, Path::new("bash"));
        shell.args(["-c", &format!("set -o pipefail; trap 'kill $(jobs -p) 2>/dev/null' EXIT; {prober}{command}")]);
        let path = std::env::var("PATH").unwrap();
        shell.env("PATH", format!("{}:{path}", self.home.path().display())).env("HOME", self.home.path());
        shell.env("SSL_CERT_FILE", self.home.path().join("cert.pem")).current_dir(&self.home);
        let output = shell.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        (output.status.code(), text)
    }

    /// Waits until a command has the expected exit code and output. The alert's section of the runbook has to contain it.
    fn expect(&self, runbook: &str, alert: &str, region: &str, command: &str, code: i32, text: &str) {
        let section = sections(runbook).into_iter().find(|(name, _)| format!("Tidings{name}") == alert);
        assert!(section.unwrap().1.contains(&format!("`{command}`")), "{alert} has no `{command}`");
        let mut last = String::new();
        wait_until(&format!("{alert}: {command} ends with {code} and prints {text:?}"), || {
            let (ended, printed) = self.run(region, command);
            let is_expected = ended == Some(code) && printed.contains(text);
            if printed != last {
                println!("{alert}: {command} ({ended:?})\n{printed}");
                last = printed;
            }
            is_expected
        });
    }

    /// Causes faults, and checks that the runbook's commands confirm them.
    fn faults(&mut self, runbook: &str) {
        let (eu, probe) = ("tidings status --ops 10.77.1.1:7070", "tidings probe --target udp://eu.example.org:6969");
        let neighbour = "tidings status --ops 10.77.1.2:7070";

        self.cluster.signal("eu-1", Signal::STOP);
        self.expect(runbook, "TidingsProbeFailing", "us", probe, 1, "no answer");
        self.expect(runbook, "TidingsNodeDown", "us", neighbour, 1, "down");
        self.cluster.signal("eu-1", Signal::CONT);
        self.expect(runbook, "TidingsNodeDown", "us", neighbour, 0, "eu-1");

        let Network::Namespaces(network) = &self.cluster.network else { unreachable!("it is made so") };
        network.cut_off("us");
        self.expect(runbook, "TidingsGossipSplit", "eu", eu, 1, "down");
        network.heal();
        self.expect(runbook, "TidingsStaleAnswers", "eu", eu, 0, "us-1");

        let https = "tidings probe --target https://eu.example.org/announce";
        write_certificate(self.home.path(), HOSTS[0].1, 2020);
        self.expect(runbook, "TidingsHttpsCertificateExpiring", "eu", https, 1, "expired");
        write_certificate(self.home.path(), HOSTS[0].1, 2100);
        self.expect(runbook, "TidingsHttpsCertificateExpiring", "eu", https, 0, "");
    }
}
