//! Real clients whose tracker fails. Each client and transport has its own torrent, and all run at once.
//!
//! A seeder announces and is then suspended, so that no later announce can mask the loss of the first. After the fault,
//! a new leecher must connect to it. The seeder resumes, uploads the file, and makes its next announce: `stopped`, the
//! only one that every client sends on demand. The nodes have default settings, including the rate limits.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::TempDir;
use tidings_testkit::figures::Figures;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::wait::wait_until;
use tidings_testkit::{http, traffic};

use super::MAX_OUTAGE;
use super::lan::{FLOATING, Lan, addresses, tracker};
use super::region::{CONFIG, Fault, Region};
use super::requests::Requests;
use crate::real_clients::client::Client::{self, Aria2, Libtorrent, Rtorrent, Transmission};
use crate::real_clients::has_content;
use crate::real_clients::tracker::Scheme::{self, Http4, Http6, Https4, Udp4, Udp6};

// Host numbers.
const SEEDERS: u8 = 101;
const LEECHERS: u8 = 102;
/// Time from a leecher's start until it must have connected to the seeder.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(30);
/// Shorter than any client's timeout, so that only the first attempt can succeed in time.
const MAX_ANNOUNCE_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[test]
#[ignore = "acceptance"]
fn killed_holder() {
    fail_holder(Fault::Kill);
}

#[test]
#[ignore = "acceptance"]
fn paused_holder() {
    fail_holder(Fault::Pause);
}

#[test]
#[ignore = "acceptance"]
fn cut_off_holder() {
    fail_holder(Fault::Cut);
}

fn fail_holder(fault: Fault) {
    let mut region = Region::start(CONFIG, &[]);
    let mut figures = Figures::default();
    let swarms = Swarm::all(&[Udp4, Udp6, Http4, Http6, Https4]);
    for swarm in &swarms {
        fs::copy(region.directory.path().join("ca.pem"), swarm.directory.path().join("ca.pem")).unwrap();
    }
    let hosts = &Hosts::new(&region.lan);
    let seeders = seed(&swarms, hosts, &region.lan);

    let holder = region.holder();
    let outage = Requests::around(&mut region, |region| region.inject(fault, holder)).expect_outage();
    figures.within("the address answers again", outage, MAX_OUTAGE);

    let lan = &region.lan;
    let results =
        traffic::concurrently(swarms.iter().zip(seeders), |(swarm, seeder)| swarm.download(hosts, lan, seeder));
    for (swarm, [found, announced]) in swarms.iter().zip(results) {
        figures.within(&format!("{}: a new leecher finds the seeder", swarm.name()), found, MAX_SEARCH_TIME);
        figures.within(&format!("{}: the seeder's next announce", swarm.name()), announced, MAX_ANNOUNCE_TIME);
    }
    figures.assert_passed();
}

/// The comparison, which also shows that a lost seeder is detected. Debian's opentracker has neither IPv6 nor TLS.
#[test]
#[ignore = "acceptance"]
fn restarted_opentracker_loses_the_seeders() {
    let lan = Lan::new();
    let directory = TempDir::new().unwrap();
    let mut figures = Figures::default();
    let host = lan.add_host(FLOATING);
    let hosts = &Hosts::new(&lan);
    let swarms = Swarm::all(&[Udp4, Http4]);
    // Debian's build serves only listed torrents. It reads the list after a chroot, as nobody.
    let root = directory.path().join("root");
    fs::create_dir(&root).unwrap();
    let hashes = swarms.iter().map(|swarm| http::escaped(&swarm.torrent.info_hash).replace('%', "") + "\n");
    fs::write(root.join("whitelist"), hashes.collect::<String>()).unwrap();
    let start = || {
        let mut command = host.command(Path::new("opentracker"));
        command.args(["-p", "6969", "-P", "6969", "-u", "nobody", "-w", "whitelist", "-d"]).arg(&root);
        let process = Process::start("opentracker", command);
        wait_until("opentracker answers", || swarms[0].counts(&lan).is_some());
        process
    };
    let opentracker = start();
    let seeders = seed(&swarms, hosts, &lan);
    opentracker.stop(Signal::KILL);
    let _restarted = start();

    let search = |swarm: &Swarm| {
        let (_leecher, found) = swarm.search(hosts);
        let has_announced = || swarm.counts(&lan).is_some_and(|[_, leechers]| leechers == 1);
        wait_until("the leecher has announced", has_announced);
        found.is_some()
    };
    let found = traffic::concurrently(&swarms, search).into_iter().filter(|found| *found).count();
    let value = format!("{found} of {}", seeders.len());
    figures.check("restarted opentracker: new leechers that find the seeder", value, 0, found == 0);
    figures.assert_passed();
}

/// Starts the seeders, and suspends them once they have announced.
fn seed(swarms: &[Swarm], hosts: &Hosts, lan: &Lan) -> Vec<Process> {
    let seeders: Vec<_> = swarms.iter().map(|swarm| swarm.start_seeder(hosts)).collect();
    for swarm in swarms {
        swarm.wait_until("the seeder has announced", || swarm.counts(lan) == Some([1, 0]));
    }
    // A seeder that is suspended before it has read the reply would repeat its announce.
    sleep(Duration::from_secs(2));
    for seeder in seeders.iter() {
        seeder.signal(Signal::STOP);
    }
    seeders
}

struct Hosts {
    seeders: Namespace,
    leechers: Namespace,
}

impl Hosts {
    fn new(lan: &Lan) -> Self {
        Self { seeders: lan.add_host(SEEDERS), leechers: lan.add_host(LEECHERS) }
    }
}

struct Swarm {
    client: Client,
    scheme: Scheme,
    torrent: Torrent,
    directory: TempDir,
    /// The seeder's port. The leecher uses the next.
    port: u16,
}

impl Swarm {
    /// Returns a swarm for each client and each of `schemes` that it supports.
    fn all(schemes: &[Scheme]) -> Vec<Self> {
        let clients = [Libtorrent, Transmission, Rtorrent, Aria2].into_iter();
        let pairs = clients.flat_map(|client| schemes.iter().map(move |scheme| (client, *scheme)));
        let create = |((client, scheme), port): ((Client, Scheme), u16)| {
            // aria2 uses UDP trackers only with its DHT on, which private torrents forbid. It finds no other DHT node.
            let torrent = Torrent::new(&scheme.url(), (client, scheme) != (Aria2, Udp4));
            let directory = TempDir::new().unwrap();
            torrent.write(&directory.path().join("it.torrent"));
            Self { client, scheme, torrent, directory, port }
        };
        pairs.filter(|pair| *pair != (Aria2, Udp6)).zip((6000..).step_by(2)).map(create).collect()
    }

    fn name(&self) -> String {
        format!("{:?} over {:?}", self.client, self.scheme)
    }

    /// Returns the index of the address family.
    fn family(&self) -> usize {
        usize::from(self.scheme.address().is_ipv6())
    }

    fn ip(&self, host: u8) -> IpAddr {
        addresses(host)[self.family()]
    }

    fn subdirectory(&self, name: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::create_dir_all(&path).unwrap();
        path
    }

    fn start_seeder(&self, hosts: &Hosts) -> Process {
        let seeds = self.subdirectory("seeds");
        fs::write(seeds.join(torrent::NAME), &self.torrent.content).unwrap();
        self.client.start(&hosts.seeders, self.directory.path(), &seeds, (self.ip(SEEDERS), self.port))
    }

    /// Starts the leecher. Also returns the time until the kernel accepted its connection for the suspended seeder.
    fn search(&self, hosts: &Hosts) -> (Process, Option<Duration>) {
        // Transmission 3.00 and rtorrent 0.9.8 announce over UDP and IPv6, but parse the returned peers as IPv4.
        let client = if self.scheme == Udp6 { Libtorrent } else { self.client };
        let downloads = self.subdirectory("downloads");
        let address = (self.ip(LEECHERS), self.port + 1);
        let leecher = client.start(&hosts.leechers, self.directory.path(), &downloads, address);
        let start = Instant::now();
        let mut sockets = hosts.seeders.command(Path::new("ss"));
        // Only the leecher counts: a seeder connects to itself if the tracker returns its own address.
        let filter = format!("sport = :{} and dst [{}]", self.port, address.0);
        sockets.args(["-Htn", "state", "connected", &filter]);
        while start.elapsed() < MAX_SEARCH_TIME {
            if !sockets.succeed().is_empty() {
                return (leecher, Some(start.elapsed()));
            }
            sleep(2 * POLL_INTERVAL);
        }
        (leecher, None)
    }

    /// Returns how long a new leecher took to find the seeder, and how long the seeder's next announce took.
    fn download(&self, hosts: &Hosts, lan: &Lan, seeder: Process) -> [Duration; 2] {
        let (leecher, found) = self.search(hosts);
        let found = found.unwrap_or_else(|| panic!("{}: no seeder found: {}", self.name(), leecher.log()));
        seeder.signal(Signal::CONT);
        let file = self.subdirectory("downloads").join(torrent::NAME);
        self.wait_until("the file is complete", || has_content(&file, &self.torrent.content));
        // The leecher may count as either, because rtorrent postpones its `completed` announce.
        let peers = || self.counts(lan).map(|[seeders, leechers]| seeders + leechers);
        assert_eq!(peers(), Some(2), "{}", self.name());

        let start = Instant::now();
        let port = self.port;
        // Concurrently, because some clients linger after their announce.
        let announced = scope(|scope| {
            scope.spawn(|| self.client.stop(&hosts.seeders, &seeder, port));
            self.wait_until("the seeder is gone", || peers() == Some(1));
            start.elapsed()
        });
        [found, announced]
    }

    /// Returns the numbers of seeders and leechers.
    fn counts(&self, lan: &Lan) -> Option<[u32; 2]> {
        let scrape = || http::try_scrape(tracker()[self.family()], &[self.torrent.info_hash]);
        let [seeders, _, leechers] = lan.observer.enter(scrape).ok()?[0];
        Some([seeders, leechers])
    }

    /// Polls slowly, because all swarms do so at once.
    fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        let poll = || {
            let is_met = condition();
            if !is_met {
                sleep(POLL_INTERVAL);
            }
            is_met
        };
        wait_until(&format!("{}: {what}", self.name()), poll);
    }
}
