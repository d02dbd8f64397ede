//! End-to-end regional outage under load, with a three-region anycast cluster and three name servers.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::binary::{binary, command, edge_command};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load_report::{MAX_LOAD_SECS, Report, end_after_scenario};
use tidings_testkit::namespace;
use tidings_testkit::wait::wait_until;

use super::client::{Client, socket};
use super::name_servers::{A, SECRET, Server, settings};
use super::plans::Approvers;
use super::sites::{Process, SITES, Sites, exclusive};

const SERVICE: &str = "198.51.100.1";
/// Duration of the load at full scale.
const SCENARIO_SECS: u64 = 45;

/// Prints events with their elapsed time.
struct Timeline(Instant);

impl Timeline {
    fn add(&self, event: &str) {
        println!("{:6.2} s  {event}", self.0.elapsed().as_secs_f64());
    }
}

#[test]
#[ignore = "acceptance"]
fn clients_survive_regional_outage() {
    let _guard = exclusive();
    let mut sites = Sites::start_cluster();
    let router: File = sites.router.file();
    namespace::enter(&router, || run_scenario(&mut sites));
}

/// Writes DNS settings for all regions, with weights from the desired state of site 2.
fn dns_settings(dir: &Path, servers: &[Server]) -> PathBuf {
    let path = settings(dir, "dns", servers, &["10.98.1.1"], SECRET, "us");
    let regions = (1..=SITES).map(|at| format!("[[region]]\nname = \"site-{at}\"\naddresses = [\"10.98.{at}.1\"]\n"));
    let plans = format!("state_file = {:?}\n{}", dir.join("site2.plans/state.json"), regions.collect::<String>());
    let text = fs::read_to_string(&path).unwrap();
    let changed = text.replace("[[region]]\nname = \"eu\"\naddresses = [\"10.98.1.1\"]\n", &plans);
    assert_ne!(changed, text);
    fs::write(&path, changed).unwrap();
    path
}

/// Starts a load on the anycast address, which ends by verifying its peers at every site.
fn start_load(sites: &Sites) -> Child {
    // A namespace command is killed with the test, even on failure.
    let mut load = sites.router.command(&binary());
    load.args(["load", "--json", "--i-own-the-target", "--target", &format!("udp://{SERVICE}:6969"), "--mode", "open"]);
    load.args(["--rate", "500"]).args(["--timeout", "500ms", "--attempts", "3"]);
    load.args(["--distribution", "uniform", "--swarms", "500"]);
    load.args([
        "--peers",
        "5000",
        "--sources",
        "1",
        "--window",
        "4096",
        "--verify-after",
        "1s",
        "--duration",
        &format!("{}s", choose(MAX_LOAD_SECS, SCENARIO_SECS)),
    ]);
    for at in 1..=SITES {
        load.args(["--verify-at", &format!("udp://10.98.{at}.1:6969")]);
    }
    load.args(["--verify-within", "0s"]);
    load.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn run_scenario(sites: &mut Sites) {
    let dir = sites.dir().to_owned();
    let servers = [0, 1, 3].map(|number| Server::new(&dir, number));
    let approvers = Approvers::new(&dir);
    wait_until("the nodes are one cluster", || sites.sites.iter().all(|site| site.is_cluster_healthy()));
    let mut agent = edge_command();
    agent.args(["dns", "run", "--interval", "1s", "--config"]).arg(dns_settings(&dir, &servers));
    let mut agent = Process::spawn(agent, &dir.join("dns.agent.log"));
    let have = |count: u16| servers.iter().all(|server| server.addresses() == Some(count));
    wait_until("the name servers have the addresses", || have(3));
    sites.wait_preferred();
    sites.wait_chosen(SERVICE, 1);

    let mut load = start_load(sites);
    let client = Client::start(socket("10.98.250.1:0".parse().unwrap(), format!("{SERVICE}:6969").parse().unwrap()));
    let timeline = Timeline(Instant::now());
    timeline.add("site 1 serves the clients");
    sleep(Duration::from_secs(2));
    let node = || {
        let mut probe = command(None);
        probe.args(["probe", "--json", "--target", &format!("udp://{SERVICE}:6969")]);
        let output = probe.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{text}");
        (1..=SITES).find(|at| text.contains(&format!("site-{at}")))
    };
    assert_eq!(node(), Some(1));

    let mut figures = Figures::default();
    timeline.add("site 1 loses its BGP sessions");
    for session in ["upstream", "upstream6"] {
        sites.sites[0].birdc(&["disable", session]);
    }
    sites.wait_chosen(SERVICE, 2);
    timeline.add("clients failed over to site 2");
    assert_eq!(node(), Some(2));
    timeline.add("probe confirms site 2");
    approvers.approve_and_execute(&sites.sites[1], &["promote", "site-2", "site-3"]);
    timeline.add("change plan executed: site 1 depreferenced");
    wait_until("site 1 is removed from DNS", || servers[..2].iter().all(|server| server.addresses() == Some(2)));
    // A weighted server may return one address per query, so sample it.
    let sends_there = || servers[2].query(A).unwrap().ends_with(&[10, 98, 1, 1]);
    wait_until("a site with weight 0 gets no clients", || (0..50).all(|_| !sends_there()));
    timeline.add("site 1 removed from all name servers");
    timeline.add("region 1 isolated");
    sites.router.ip(&["link", "set", "s1", "down"]);
    wait_until("the partition is detected", || !sites.sites[1].is_cluster_healthy());
    sleep(Duration::from_secs(3));
    let gap = client.gap_since(Duration::from_secs(1));
    figures.within("longest gap during the outage", gap, Duration::from_secs(1));

    sites.router.ip(&["link", "set", "s1", "up"]);
    for session in ["upstream", "upstream6"] {
        sites.sites[0].birdc(&["enable", session]);
    }
    timeline.add("region 1 reconnected");
    wait_until("the cluster is healthy", || sites.sites.iter().all(|site| site.is_cluster_healthy()));
    timeline.add("all replicas restored");
    approvers.approve_and_execute(&sites.sites[1], &["promote", "site-1", "site-2", "site-3"]);
    sites.wait_chosen(SERVICE, 1);
    timeline.add("change plan executed: clients failed back to site 1");
    wait_until("the name servers have all addresses", || have(3));
    timeline.add("site 1 restored on all name servers");
    let lasted = timeline.0.elapsed() < Duration::from_secs(choose(MAX_LOAD_SECS, SCENARIO_SECS));
    assert!(lasted, "the load ended before the scenario");
    end_after_scenario(&mut load);
    let output = load.wait_with_output().unwrap();
    Report::read(&output.stdout, &output.stderr).check(&mut figures, 0);

    // A control plane outage must not affect clients.
    for site in sites.sites.iter_mut() {
        site.agent.signal(Signal::KILL);
    }
    for number in 1..=sites.sites.len() {
        fs::remove_file(dir.join(format!("site{number}.ctl"))).unwrap();
    }
    agent.signal(Signal::KILL);
    for server in servers.iter() {
        server.kill();
    }
    let mut load = command(None);
    load.args(["load", "--json", "--i-own-the-target", "--target", &format!("udp://{SERVICE}:6969"), "--mode", "open"]);
    load.args([
        "--rate",
        choose("500", "10000"),
        "--duration",
        choose("5s", "60s"),
        "--sources",
        "1",
        "--window",
        "4096",
    ]);
    load.args(["--distribution", "uniform", "--peers", "50000"]);
    let output = load.args(["--timeout", "2s", "--attempts", "1"]).output().unwrap();
    let report = Report::read(&output.stdout, &output.stderr);
    println!("{} responses during a control plane outage", report.responses());
    figures.zero("errors during a control plane outage", report.errors());
    figures.assert_passed();
}
