//! Memory, disk and idle traffic follow the live data, not the history.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tidings_testkit::delay_line::Wan;
use tidings_testkit::disk::Disk;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http::Session;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::network::Network;
use tidings_testkit::route::Route;
use tidings_testkit::traffic;
use tidings_testkit::wait::wait_until;

use super::{MB, assert_totals, cluster};
use crate::hosts::{Host, wait_for_cluster};
use crate::private::{passkey, target};

/// Lets one address announce for all users.
pub(super) const PROXY: &str = "--set announce.trusted_proxies=[\"127.0.0.0/8\",\"10.0.0.0/8\"]";
const CONNECTIONS: usize = 400;
/// A `started`, three regular announces and a `stopped`.
const RUN_ANNOUNCES: u64 = 5;
const MIB: u64 = 1 << 20;

/// One client for each user and torrent, which is restarted after each run.
pub(super) struct Population {
    pub users: u32,
    pub torrents_per_user: u32,
    pub runs: u64,
}

impl Population {
    fn accounts(&self) -> u64 {
        u64::from(self.users) * u64::from(self.torrents_per_user)
    }

    fn announces(&self) -> u64 {
        self.accounts() * self.runs * RUN_ANNOUNCES
    }

    fn send(&self, session: &mut Session, account: u64, round: u64) {
        // Scattered, as real announces are.
        let account = account * 2_654_435_761 % self.accounts();
        let user = 1 + (account % u64::from(self.users)) as u32;
        let torrent = 1 + (account / u64::from(self.users)) as u32;
        let step = round % RUN_ANNOUNCES;
        let event = match step {
            0 => "started",
            _ if step == RUN_ANNOUNCES - 1 => "stopped",
            _ => "",
        };
        let target = target(&passkey(user), torrent, &format!("&uploaded={}&event={event}&numwant=0", step * MB));
        let [_, a, b, c] = user.to_be_bytes();
        let header = format!("x-forwarded-for: 11.{a}.{b}.{c}\r\n");
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            match session.get(&target, &header).map(|reply| reply.text()) {
                Ok(reply) if reply.contains("10:tracker id") => return,
                other => assert!(Instant::now() < deadline, "an announce is refused for good: {other:?}"),
            }
            sleep(Duration::from_millis(200));
        }
    }

    /// Sends all announces, each to any of `hosts` and until it is recorded. Returns the uploaded bytes.
    pub(super) fn announce(&self, hosts: &[&Host<'_>]) -> u64 {
        let routes = hosts.iter().map(|host| Route::to(host.addr(6969)));
        let mut sessions: Vec<_> = routes.cycle().take(CONNECTIONS).map(Session::new).collect();
        for round in 0..self.runs * RUN_ANNOUNCES {
            let send = |(session, first): (&mut Session, u64)| {
                for account in (first..self.accounts()).step_by(CONNECTIONS) {
                    self.send(session, account, round);
                }
            };
            hosts[0].network.enter(&hosts[0].id[..2], || traffic::concurrently(sessions.iter_mut().zip(0..), send));
        }
        self.accounts() * self.runs * (RUN_ANNOUNCES - 1) * MB
    }
}

impl Host<'_> {
    fn ledger_bytes(&self) -> u64 {
        let files = ["data/accounts", "data/journal"].into_iter().flat_map(|dir| fs::read_dir(self.path(dir)).unwrap());
        // A checkpoint may remove a file meanwhile.
        files.filter_map(|file| file.unwrap().metadata().ok()).map(|metadata| metadata.blocks() * 512).sum()
    }

    pub(super) fn metric(&self, name: &str, labels: &[&str]) -> f64 {
        Metrics::parse(&self.admin_get("/metrics").text()).sum(name, labels)
    }
}

/// Runs two of three nodes under load on disks of `disk_bytes`, and then lets the third catch up.
fn run_with_absent_node(population: &Population, disk_bytes: u64) {
    let network = Network::loopback();
    let [mut eu, mut us, mut ap] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    let _disks = [&eu, &us, &ap].map(|host| Disk::tmpfs(host.path("data"), disk_bytes));
    let token = eu.init(&format!("--set private.enabled=true {PROXY}"));
    for host in [&mut us, &mut ap] {
        host.join(&format!("{token} {PROXY}"));
    }
    wait_for_cluster(&[&eu, &us, &ap]);
    eu.import(population.users, population.torrents_per_user);
    wait_until("the users have arrived", || ap.run(&format!("private user show {}", population.users)).0 == 0);
    ap.kill();

    let mut figures = Figures::default();
    let began = Instant::now();
    let total = population.announce(&[&eu, &us]);
    figures.note("announces", format!("{} in {:.0?}", population.announces(), began.elapsed()));
    let began = Instant::now();
    ap.start();
    wait_until("the absent node has caught up", || {
        let (code, status) = ap.run("status");
        ap.is_ready() && code == 0 && !status.contains("loading")
    });
    figures.note("time to catch up", format!("{:.0?}", began.elapsed()));
    for host in [&ap, &eu, &us] {
        let Host { id, .. } = host;
        let uploaded = host.uploaded();
        figures.check(&format!("{id}: uploaded"), format!("{uploaded:?}"), total, uploaded == Ok(total));
        let memory = host.node.as_ref().unwrap().memory().1 / MIB;
        figures.check(&format!("{id}: peak memory in MiB"), memory, "< 256", memory < 256);
        figures.note(
            &format!("{id}: ledger files in MiB"),
            format!("{} of {}", host.ledger_bytes() / MIB, disk_bytes / MIB),
        );
        let unrecorded = host.metric("tidings_accounting_announces_total", &["outcome=\"unrecorded\""]);
        figures.zero(&format!("{id}: unrecorded announces"), unrecorded as u64);
    }
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn absent_node_costs_the_others_no_memory() {
    run_with_absent_node(&Population { users: 2000, torrents_per_user: 250, runs: 4 }, 2048 * MIB);
}

#[test]
#[ignore = "needs root, mount, umount"]
fn absent_node_does_not_fill_small_disks() {
    run_with_absent_node(&Population { users: 500, torrents_per_user: 4, runs: choose(4, 30) }, choose(16, 32) * MIB);
}

#[test]
#[ignore = "needs root, ip"]
fn restarts_add_no_idle_traffic() {
    let network = Network::wan(&[("eu", "us", Wan::round_trip_millis(2))]);
    let [eu, mut us] = cluster(&network, ["eu-1", "us-1"]);
    let idle_traffic = |us: &Host<'_>, settle_seconds| {
        wait_for_cluster(&[&eu, us]);
        sleep(Duration::from_secs(settle_seconds));
        let sent = || network.namespaces().traffic("eu", "us").sent + network.namespaces().traffic("us", "eu").sent;
        let seconds = choose(10, 60);
        let before = sent();
        sleep(Duration::from_secs(seconds));
        (sent() - before) / seconds
    };
    // The comparisons that follow a join would inflate the baseline.
    let new = idle_traffic(&us, choose(20, 30));
    let restarts = choose(8, 300);
    for _ in 0..restarts {
        us.restart();
        wait_until("the node serves", || us.announce(1, 1, "&event=started").is_none());
        assert_eq!(us.announce(1, 1, &format!("&uploaded={MB}&event=stopped")), None);
    }
    assert_totals(&[&eu, &us], restarts * MB);
    let mut figures = Figures::default();
    // Gossip contacts the previous process for up to 30 seconds. A node that was ahead of it may postpone its request to
    // compare all partitions by 45 seconds.
    let used = idle_traffic(&us, 75);
    let value = format!("{:.2} × ({used} B/s against {new} B/s)", used as f64 / new as f64);
    figures.check(&format!("idle traffic after {restarts} restarts"), value, "≤ 1.2 ×", used * 10 <= new * 12);
    figures.assert_passed();
}
