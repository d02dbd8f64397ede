//! The outage of a region from beginning to end: three regions that are one cluster and share an address, three name servers, and
//! clients that announce all the time.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use tidings_testkit::binary::{binary, command};
use tidings_testkit::figures::{Figures, choose, is_full};
use tidings_testkit::load_report::{PATIENCE, Report, UNTIL_ENDED, end_after_scenario};
use tidings_testkit::namespace;
use tidings_testkit::skipped::{missing_program, skipped};
use tidings_testkit::wait::wait_until;

use super::client::{Client, socket};
use super::name_servers::{A, PROGRAMS, SECRET, Server, settings};
use super::plays::People;
use super::sites::{Process, SITES, Sites, turn};

const SERVICE: &str = "198.51.100.1";
/// How long clients announce during the outage at full scale, in seconds.
const STORY: u64 = 45;

/// What happened when.
struct TimeLine(Instant);

impl TimeLine {
    fn add(&self, what: &str) {
        println!("{:6.2} s  {what}", self.0.elapsed().as_secs_f64());
    }
}

#[test]
fn clients_get_through_the_outage_of_a_region() {
    let missing = ["bird", "birdc", "ssh-keygen"].into_iter().chain(PROGRAMS).find_map(missing_program);
    if let Some(missing) = namespace::missing().or(missing) {
        return skipped("clients_get_through_the_outage_of_a_region", &missing);
    }
    let _turn = turn();
    let mut sites = Sites::start_cluster();
    let router: File = sites.router.file();
    namespace::enter(&router, || story(&mut sites));
}

/// Settings for the records of all regions, whose weights follow the plays at site 2.
fn dns_settings(dir: &Path, servers: &[Server]) -> PathBuf {
    let path = settings(dir, "dns", servers, &["10.98.1.1"], SECRET, "us");
    let regions = (1..=SITES).map(|at| format!("[[region]]\nname = \"site-{at}\"\naddresses = [\"10.98.{at}.1\"]\n"));
    let plays = format!("plays = {:?}\n{}", dir.join("site2.plays/plays.json"), regions.collect::<String>());
    let text = fs::read_to_string(&path).unwrap();
    let changed = text.replace("[[region]]\nname = \"eu\"\naddresses = [\"10.98.1.1\"]\n", &plays);
    assert_ne!(changed, text);
    fs::write(&path, changed).unwrap();
    path
}

fn story(sites: &mut Sites) {
    let dir = sites.dir().to_owned();
    let servers = [0, 1, 3].map(|number| Server::new(&dir, number));
    let people = People::new(&dir);
    wait_until("the nodes are one cluster", || sites.sites.iter().all(|site| site.is_whole()));
    let mut agent = command(None);
    agent.args(["edge", "dns", "run", "--every", "1s", "--config"]).arg(dns_settings(&dir, &servers));
    let mut agent = Process::spawn(agent, &dir.join("dns.agent.log"));
    let have = |count: u16| servers.iter().all(|server| server.addresses() == Some(count));
    wait_until("the name servers have the addresses", || have(3));
    sites.wait_preferred();
    sites.wait_chosen(SERVICE, 1);

    // Started like this, it does not outlive a test that fails.
    let mut load = sites.router.command(&binary());
    load.args(["load", "--json", "--i-own-the-target", "--target", &format!("udp://{SERVICE}:6969"), "--mode", "open"]);
    load.args(["--rate", "500"]).args(choose(PATIENCE, ["--deadline", "500ms", "--tries", "3"]));
    load.args(["--spread", "uniform", "--swarms", "500"]);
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
        &format!("{}s", choose(UNTIL_ENDED, STORY)),
    ]);
    (1..=SITES).for_each(|at| _ = load.args(["--verify-at", &format!("udp://10.98.{at}.1:6969")]));
    load.args(["--verify-within", choose("30s", "0s")]);
    let mut load = load.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let client = Client::start(socket("10.98.250.1:0".parse().unwrap(), format!("{SERVICE}:6969").parse().unwrap()));
    let line = TimeLine(Instant::now());
    line.add("clients of region 1 announce to its site");
    sleep(Duration::from_secs(2));
    let node = || {
        let mut probe = command(None);
        probe.args(["probe", "--json", "--target", &format!("udp://{SERVICE}:6969")]);
        if !is_full() {
            probe.args(["--timeout", "60s", "--slow", "30s"]);
        }
        let output = probe.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{text}");
        (1..=SITES).find(|at| text.contains(&format!("site-{at}")))
    };
    assert_eq!(node(), Some(1));

    let mut figures = Figures::default();
    line.add("the BGP session of the site fails");
    ["upstream", "upstream6"].iter().for_each(|session| sites.sites[0].birdc(&["disable", session]));
    sites.wait_chosen(SERVICE, 2);
    line.add("its clients are served by region 2");
    wait_until("probes see it", || node() == Some(2));
    line.add("probes see that another region answers");
    people.carry_out(&sites.sites[1], &["promote", "site-2", "site-3"]);
    line.add("two people have approved that the others take its clients: the site is avoided");
    wait_until("the name servers leave its address out", || {
        have(2) || servers[..2].iter().all(|it| it.addresses() == Some(2))
    });
    // This server has weights, and keeps all addresses.
    let sends_there = || servers[2].ask(A).unwrap().ends_with(&[10, 98, 1, 1]);
    wait_until("a site with weight 0 gets no clients", || (0..50).all(|_| !sends_there()));
    line.add("no name server sends clients there any more");
    line.add("region 1 is cut off from everything");
    sites.router.ip(&["link", "set", "s1", "down"]);
    wait_until("the others notice", || !sites.sites[1].is_whole());
    sleep(Duration::from_secs(3));
    let gap = client.gap_since(Duration::from_secs(1));
    figures.within("longest time without an answer in the outage", gap, Duration::from_secs(1));

    sites.router.ip(&["link", "set", "s1", "up"]);
    ["upstream", "upstream6"].iter().for_each(|session| sites.sites[0].birdc(&["enable", session]));
    line.add("the region can be reached again");
    wait_until("all copies are whole", || sites.sites.iter().all(|site| site.is_whole()));
    line.add("all copies are where they belong");
    people.carry_out(&sites.sites[1], &["promote", "site-1", "site-2", "site-3"]);
    sites.wait_chosen(SERVICE, 1);
    line.add("two people have approved that its clients come back, and they do");
    wait_until("the name servers have all addresses", || have(3));
    line.add("all name servers have its address again");
    let lasted = line.0.elapsed() < Duration::from_secs(choose(UNTIL_ENDED, STORY));
    assert!(lasted, "the clients have stopped before the end of the story");
    end_after_scenario(&mut load);
    let output = load.wait_with_output().unwrap();
    Report::read(&output.stdout, &output.stderr).judge(&mut figures, 0);

    // Clients are served without agents, name servers and control sockets.
    sites.sites.iter_mut().for_each(|site| site.agent.signal(Signal::KILL));
    (1..=sites.sites.len()).for_each(|number| fs::remove_file(dir.join(format!("site{number}.ctl"))).unwrap());
    agent.signal(Signal::KILL);
    servers.iter().for_each(Server::kill);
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
    load.args(["--spread", "uniform", "--peers", "50000"]);
    let output = load.args(choose(PATIENCE, ["--deadline", "2s", "--tries", "1"])).output().unwrap();
    let report = Report::read(&output.stdout, &output.stderr);
    println!("{} answers without agents, name servers and control sockets", report.answers());
    figures.none("errors without anything that steers", report.errors());
    figures.verdict();
}
