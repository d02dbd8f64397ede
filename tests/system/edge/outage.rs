//! End-to-end regional outage under load, with a three-region anycast cluster and three name servers.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::binary::{binary, command, edge_command};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load::Load;
use tidings_testkit::load_report::MAX_LOAD_SECS;
use tidings_testkit::namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::wait::wait_until;

use super::name_servers::{A, SECRET, Server, settings};
use super::plans::Approvers;
use super::pops::{POPS, Pops, client, exclusive};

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
    let mut pops = Pops::start_cluster();
    let router: File = pops.router.file();
    namespace::enter(&router, || run_scenario(&mut pops));
}

/// Writes DNS settings for all regions, with weights from the desired state of PoP 2.
fn dns_settings(dir: &Path, servers: &[Server]) -> PathBuf {
    let path = settings(dir, "dns", servers, &["10.98.1.1"], SECRET, "us");
    let regions = (1..=POPS).map(|at| format!("[[region]]\nname = \"pop-{at}\"\naddresses = [\"10.98.{at}.1\"]\n"));
    let plans = format!("state_file = {:?}\n{}", dir.join("pop2.plans/state.json"), regions.collect::<String>());
    let text = fs::read_to_string(&path).unwrap();
    let changed = text.replace("[[region]]\nname = \"eu\"\naddresses = [\"10.98.1.1\"]\n", &plans);
    assert_ne!(changed, text);
    fs::write(&path, changed).unwrap();
    path
}

/// Starts a load on the anycast address, from the router.
fn start_load(pops: &Pops, args: &str) -> Load {
    let common = "--i-own-the-target --mode open --distribution uniform --sources 1 --window 4096";
    Load::spawn(pops.router.command(&binary()), &format!("--target udp://{SERVICE}:6969 {common} {args}"))
}

/// Starts a load that retries, and verifies its peers at every PoP.
fn start_verified_load(pops: &Pops) -> Load {
    let seconds = choose(MAX_LOAD_SECS, SCENARIO_SECS);
    let mut args = format!("--rate 500 --duration {seconds}s --timeout 500ms --attempts 3 --swarms 500 --peers 5000");
    args.extend((1..=POPS).map(|at| format!(" --verify-at udp://10.98.{at}.1:6969")));
    start_load(pops, &format!("{args} --verify-after 1s --verify-within 0s"))
}

fn run_scenario(pops: &mut Pops) {
    let dir = pops.dir().to_owned();
    let servers = [0, 1, 3].map(|number| Server::new(&dir, number));
    let approvers = Approvers::new(&dir);
    wait_until("the nodes are one cluster", || pops.pops.iter().all(|pop| pop.is_cluster_healthy()));
    let mut agent = edge_command();
    agent.args(["dns", "run", "--interval", "1s", "--config"]).arg(dns_settings(&dir, &servers));
    let agent = Process::logging_to(agent, &dir.join("dns.agent.log"));
    let have = |count: u16| servers.iter().all(|server| server.addresses() == Some(count));
    wait_until("the name servers have the addresses", || have(3));
    pops.wait_preferred();
    pops.wait_chosen(SERVICE, 1);

    let load = start_verified_load(pops);
    let client = client("10.98.250.1", SERVICE);
    let timeline = Timeline(Instant::now());
    timeline.add("PoP 1 serves the clients");
    sleep(Duration::from_secs(2));
    let node = || {
        let text = command(None).args(["probe", "--json", "--target", &format!("udp://{SERVICE}:6969")]).succeed();
        (1..=POPS).find(|at| text.contains(&format!("pop-{at}")))
    };
    assert_eq!(node(), Some(1));

    let mut figures = Figures::default();
    timeline.add("PoP 1 loses its BGP sessions");
    for session in ["upstream", "upstream6"] {
        pops.pops[0].birdc(&["disable", session]);
    }
    pops.wait_chosen(SERVICE, 2);
    timeline.add("clients failed over to PoP 2");
    assert_eq!(node(), Some(2));
    timeline.add("probe confirms PoP 2");
    approvers.approve_and_execute(&pops.pops[1], &["promote", "pop-2", "pop-3"]);
    timeline.add("change plan executed: PoP 1 depreferenced");
    wait_until("PoP 1 is removed from DNS", || servers[..2].iter().all(|server| server.addresses() == Some(2)));
    // A weighted server may return one address per query, so sample it.
    let sends_there = || servers[2].query(A).unwrap().ends_with(&[10, 98, 1, 1]);
    wait_until("a PoP with weight 0 gets no clients", || (0..50).all(|_| !sends_there()));
    timeline.add("PoP 1 removed from all name servers");
    timeline.add("region 1 isolated");
    pops.router.ip(&["link", "set", "s1", "down"]);
    wait_until("the partition is detected", || !pops.pops[1].is_cluster_healthy());
    sleep(Duration::from_secs(3));
    let gap = client.gap_since(Duration::from_secs(1));
    figures.within("longest gap during the outage", gap, Duration::from_secs(1));

    pops.router.ip(&["link", "set", "s1", "up"]);
    for session in ["upstream", "upstream6"] {
        pops.pops[0].birdc(&["enable", session]);
    }
    timeline.add("region 1 reconnected");
    wait_until("the cluster is healthy", || pops.pops.iter().all(|pop| pop.is_cluster_healthy()));
    timeline.add("all replicas restored");
    approvers.approve_and_execute(&pops.pops[1], &["promote", "pop-1", "pop-2", "pop-3"]);
    pops.wait_chosen(SERVICE, 1);
    timeline.add("change plan executed: clients failed back to PoP 1");
    wait_until("the name servers have all addresses", || have(3));
    timeline.add("PoP 1 restored on all name servers");
    let lasted = timeline.0.elapsed() < Duration::from_secs(choose(MAX_LOAD_SECS, SCENARIO_SECS));
    assert!(lasted, "the load ended before the scenario");
    load.end().check(&mut figures, 0);

    // A control plane outage must not affect clients.
    for pop in pops.pops.iter_mut() {
        pop.agent.signal(Signal::KILL);
    }
    for number in 1..=pops.pops.len() {
        fs::remove_file(dir.join(format!("pop{number}.ctl"))).unwrap();
    }
    agent.signal(Signal::KILL);
    for server in servers.iter() {
        server.kill();
    }
    let pace = choose("--rate 500 --duration 5s", "--rate 10000 --duration 60s");
    let report = start_load(pops, &format!("{pace} --peers 50000 --timeout 2s --attempts 1")).finish();
    println!("{} responses during a control plane outage", report.responses());
    figures.zero("errors during a control plane outage", report.errors());
    figures.assert_passed();
}
