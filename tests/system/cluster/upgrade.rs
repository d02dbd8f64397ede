//! An upgrade from the last release and a rollback, under load, as in docs/guide/upgrade.md.
//!
//! `PREVIOUS_BINARY` names the release. Without it, a copy of the binary under test stands in.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use serde_json::Value;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::{Cluster, SIX_NODES, elements};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http;
use tidings_testkit::load::Load;
use tidings_testkit::load_report::MAX_LOAD_SECS;
use tidings_testkit::network::Network;
use tidings_testkit::process::Run;
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::Announce;
use tidings_testkit::wait::{assert_converges, wait_for_ok, wait_until};

use super::downloads::{download, total};
use super::rebalancing::population;
use crate::diagnosis::wait_until_healthy;
use crate::private::load::{Accounts, Load as PrivateLoad, totals_of, totals_on};
use crate::private::passkey;

/// A cluster that alternates between two binaries.
struct Rollout {
    cluster: Cluster,
    nodes: &'static [&'static str],
    /// The binary that the next [`Self::roll`] installs. The nodes run `cluster.binary`.
    next: PathBuf,
    /// The info hashes that were added to `denied-torrents`.
    denied: Vec<String>,
}

impl Rollout {
    /// Starts the nodes with the release, which also creates their keys.
    fn start(cluster: Cluster, nodes: &'static [&'static str], figures: &Figures) -> Self {
        let rollout = Self::launch(cluster, nodes, figures);
        wait_until_healthy(&rollout.cluster, nodes[0]);
        rollout
    }

    /// Like [`Self::start`], with settings that may draw a warning.
    fn launch(mut cluster: Cluster, nodes: &'static [&'static str], figures: &Figures) -> Self {
        let previous = std::env::var_os("PREVIOUS_BINARY").map_or_else(binary, PathBuf::from);
        figures.note("release", previous.display());
        let release = cluster.dir.path().join("release");
        // A file that this process has written cannot be executed while a fork of another test still has it open.
        Command::new("cp").arg(previous).arg(&release).succeed();
        cluster.binary = release.canonicalize().unwrap();

        let keys = cluster.dir.path().join("keys");
        fs::remove_dir_all(&keys).unwrap();
        cluster.init_keys(&keys);
        cluster.launch_nodes(nodes);
        Self { cluster, nodes, next: binary().canonicalize().unwrap(), denied: Vec::new() }
    }

    /// Restarts one node after another with the other binary. After each, calls `write` for a node of each binary.
    fn roll(&mut self, mut write: impl FnMut(&Cluster, &str)) {
        std::mem::swap(&mut self.cluster.binary, &mut self.next);
        let nodes = self.nodes;
        self.wait_until_serving();
        for (index, node) in nodes.iter().enumerate() {
            self.cluster.relaunch(node, &[]);
            self.wait_until_serving();

            let (restarted, others) = nodes.split_at(index + 1);
            for (group, expected) in [(restarted, &self.cluster.binary), (others, &self.next)] {
                for member in group {
                    assert_eq!(&self.cluster.process(member).exe().unwrap(), expected, "{member}");
                }
            }
            for writer in [node].into_iter().chain(others.first()) {
                self.deny_torrent(writer);
                write(&self.cluster, writer);
            }
        }
    }

    /// Waits until the guide's check passes with both binaries at all nodes, and the cluster has served some load.
    fn wait_until_serving(&self) {
        for program in [&self.cluster.binary, &self.next] {
            for member in self.nodes {
                wait_for_ok(&format!("{} status at {member}", program.display()), || {
                    self.check_status(program, member)
                });
            }
        }
        // Over all nodes, because clients that have failed over do not return.
        let served_by = |node: &&str| self.cluster.metric(node, "tidings_requests_total", &["outcome=\"ok\""]);
        let served = || self.nodes.iter().map(served_by).sum::<f64>();
        let goal = served() + choose(300.0, 15_000.0);
        wait_until("the cluster serves clients", || served() >= goal);
    }

    fn check_status(&self, program: &Path, node: &str) -> Result<(), String> {
        // Each call asks all nodes, so polling at full speed would starve them.
        sleep(Duration::from_millis(100));
        let mut command = self.cluster.network.command("eu", program);
        let output = command.args(["status", "--json", "--config"]).arg(self.cluster.config(node)).output().unwrap();
        if !output.status.success() {
            return Err(format!("{output:?}"));
        }
        let status: Value = serde_json::from_slice(&output.stdout).unwrap();
        let up = status["members"].as_array().unwrap().iter().filter(|member| member["state"] == "up");
        let lacks_data = |condition: &Value| condition["name"] == "loading" || condition["name"] == "under_replicated";
        let is_ready =
            up.count() == self.nodes.len() && !status["conditions"].as_array().unwrap().iter().any(lacks_data);
        if is_ready { Ok(()) } else { Err(status.to_string()) }
    }

    /// Adds a list entry at one node, and waits until all nodes have it and every earlier one.
    fn deny_torrent(&mut self, writer: &str) {
        let hash = format!("{:040x}", self.denied.len() + 1);
        self.cluster.try_run(writer, &format!("acl add denied-torrents {hash} --reason upgrade"), "").unwrap();
        self.denied.push(hash);
        for node in self.nodes {
            wait_for_ok(&format!("{node} has the whole list"), || {
                let list = self.cluster.try_run(node, "acl export denied-torrents", "")?;
                if self.denied.iter().all(|hash| list.contains(hash)) { Ok(()) } else { Err(list) }
            });
        }
    }
}

/// Work that a thread repeats during a rollout.
struct Repeated<T> {
    is_finished: Arc<AtomicBool>,
    thread: JoinHandle<T>,
}

impl<T: Default + Send + 'static> Repeated<T> {
    fn start(mut step: impl FnMut(&mut T) + Send + 'static) -> Self {
        let is_finished = Arc::new(AtomicBool::new(false));
        let flag = Arc::downgrade(&is_finished);
        let thread = spawn(move || {
            let mut result = T::default();
            while flag.upgrade().is_some_and(|flag| !flag.load(Relaxed)) {
                step(&mut result);
            }
            result
        });
        Self { is_finished, thread }
    }

    fn finish(self) -> T {
        self.is_finished.store(true, Relaxed);
        self.thread.join().unwrap()
    }
}

/// One client for each node, which keeps asking it for an unlisted torrent with an unknown passkey.
struct Strangers(Vec<Repeated<[u32; 2]>>);

impl Strangers {
    fn start(cluster: &Cluster, nodes: &[&str]) -> Self {
        let start = |node: &&str| {
            let addr = cluster.announce(node);
            let target = http::announce_target(
                &[0x57; 20],
                6881,
                &format!("&uploaded=0&downloaded=0&passkey={}", "5".repeat(32)),
            );
            Repeated::start(move |[refused, served]: &mut [u32; 2]| {
                match http::try_get(addr, &target) {
                    Ok(reply) if reply.is_served() => *served += 1,
                    Ok(_) => *refused += 1,
                    // The node is restarting.
                    Err(_) => {}
                }
                sleep(Duration::from_millis(5));
            })
        };
        Self(nodes.iter().map(start).collect())
    }

    fn assert_never_served(self) {
        for [refused, served] in self.0.into_iter().map(Repeated::finish) {
            assert!(served == 0 && refused > 0, "a stranger was served {served} times, and refused {refused} times");
        }
    }
}

#[test]
#[ignore = "slow"]
fn closed_cluster_loses_no_peers_and_serves_no_stranger() {
    const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
    const TORRENTS: u32 = 100;
    let torrent = |number: u32| [0x80 + (number % TORRENTS) as u8; 20];
    let listed: Vec<_> = (0..TORRENTS).map(torrent).collect();
    let settings = ["acl.mode=allow"];
    let mut rollout =
        Rollout::launch(Cluster::new(Network::loopback(), &settings).routine(), &NODES, &Figures::default());
    let hashes = Vec::from_iter(listed.iter().map(hex::encode)).join(" ");
    rollout.cluster.try_run("eu-1", &format!("acl add allowed-torrents {hashes}"), "").unwrap();

    let strangers = Strangers::start(&rollout.cluster, &NODES);
    let addrs = NODES.map(|node| rollout.cluster.announce(node));
    // Each peer announces only once, so that no later announce hides its loss.
    let members = Repeated::start(move |peers: &mut u32| {
        let request = format!("GET {}", http::announce_target(&torrent(*peers), 6881, "&numwant=1"));
        let source = Ipv4Addr::from_bits(Ipv4Addr::new(127, 32, 0, 0).to_bits() + 17 * *peers);
        let send = |addr: &SocketAddr| http::exchange(Route::to(*addr).source(source).tcp()?, &request, "", b"");
        let mut urls = addrs.iter().cycle().skip(*peers as usize % addrs.len());
        wait_until("a member is served", || {
            urls.by_ref().take(addrs.len()).any(|addr| send(addr).is_ok_and(|reply| reply.is_served()))
        });
        *peers += 1;
    });
    rollout.roll(|_, _| {});
    for setting in ["acl.mode=allow", "announce.interval=20m"] {
        rollout.cluster.try_run("eu-1", &format!("config set {setting}"), "").unwrap();
    }
    rollout.roll(|_, _| {});
    let peers = members.finish();
    strangers.assert_never_served();
    for addr in addrs {
        let leechers = || http::scrape(addr, &listed).iter().map(|[_, _, leechers]| leechers).sum::<u32>();
        assert_converges(&format!("the peers at {addr}"), peers, leechers);
    }
}

/// The probes of the upgraded nodes also go to those of the release, which record nothing themselves.
#[test]
#[ignore = "needs PREVIOUS_BINARY"]
fn half_upgraded_cluster_raises_no_alarm_about_its_urls() {
    const NODES: [&str; 3] = ["eu-1", "us-1", "ap-1"];
    let Rollout { mut cluster, next, .. } =
        Rollout::start(Cluster::new(Network::loopback(), &[]), &NODES, &Figures::default());
    cluster.binary = next;
    for node in ["eu-1", "eu-1", "us-1", "ap-1"] {
        cluster.relaunch(node, &[]);
        sleep(Duration::from_secs(45));
        wait_for_ok("eu-1 shows only that the versions differ", || {
            let status = cluster.json("eu-1", "status");
            let is_about_versions =
                |it: &Value| it["name"] == "config_drift" && it["cause"].to_string().contains("the version is");
            if elements(&status["conditions"]).all(is_about_versions) { Ok(()) } else { Err(format!("{status:#}")) }
        });
    }
    wait_until_healthy(&cluster, "eu-1");
    let report = cluster.json("eu-1", "report");
    assert!(!elements(&report["timeline"]).any(|it| it["name"].to_string().contains("url_")), "{report:#}");
    assert!(!elements(&report["incidents"]).any(|it| it["subject"] == "cluster"), "{report:#}");
    assert_eq!(report["availability"][0]["ratio"], 1.0, "{report:#}");
}

#[test]
#[ignore = "slow"]
fn downloads_count_exactly_in_one_region() {
    check_downloads(&["eu-1", "eu-2", "eu-3"]);
}

#[test]
#[ignore = "slow"]
fn downloads_count_exactly_in_three_regions() {
    check_downloads(&["eu-1", "us-1", "ap-1"]);
}

/// Has downloads begin and end at different nodes throughout an upgrade and a rollback.
fn check_downloads(nodes: &'static [&'static str]) {
    /// So many downloads are under way at any time.
    const RUNNING: u32 = 100;
    let torrent = |number: u32| [0x80 + (number % 20) as u8; 20];
    let mut rollout = Rollout::start(Cluster::new(Network::loopback(), &[]).routine(), nodes, &Figures::default());
    let hashes = Vec::from_iter((0..20).map(|number| hex::encode(torrent(number)))).join(" ");
    rollout.cluster.try_run("eu-1", &format!("acl add allowed-torrents {hashes}"), "").unwrap();
    for node in nodes {
        wait_until("it has the list", || rollout.cluster.json(node, "acl show")["lists"][1]["entries"] == 20);
    }
    let mut finished = 0;
    for (direction, first) in [("upgrade", 0), ("rollback", 1 << 19)] {
        let addrs = Vec::from_iter(nodes.iter().map(|node| rollout.cluster.announce(node)));
        let clients = Repeated::start(move |started: &mut u32| {
            for (step, number) in [Some(*started), started.checked_sub(RUNNING)].into_iter().enumerate() {
                let Some(number) = number.map(|number| first + number) else { continue };
                let peer_id = format!("-TR4060-{number:012}").as_bytes().try_into().unwrap();
                let announce = Announce { peer_id, num_want: 0, ..download(torrent(number), 6881)[step] };
                let request = format!("GET {}", announce.target());
                let source = Ipv4Addr::from_bits(Ipv4Addr::new(127, 32, 0, 0).to_bits() + 7 * number);
                let send =
                    |addr: &SocketAddr| http::exchange(Route::to(*addr).source(source).tcp()?, &request, "", b"");
                let mut urls = addrs.iter().cycle().skip(*started as usize % addrs.len());
                wait_until("a client is served", || {
                    urls.by_ref().take(addrs.len()).any(|addr| send(addr).is_ok_and(|reply| reply.is_served()))
                });
            }
            *started += 1;
            sleep(Duration::from_millis(5));
        });
        rollout.roll(|_, _| {});
        finished += u64::from(clients.finish() - RUNNING);
        for node in nodes {
            let what = format!("the downloads at {node} after the {direction}");
            assert_converges(&what, finished, || total(&rollout.cluster, node));
        }
    }
}

#[test]
#[ignore = "slow"]
fn public_cluster_loses_no_peers() {
    /// Gets a finished download through each binary at each step, and keeps them in both directions.
    const SWARM: [u8; 20] = [0xab; 20];
    let mut figures = Figures::default();
    let cluster = Cluster::new(Network::loopback(), &[]).routine();
    let mut rollout = Rollout::start(cluster, &SIX_NODES, &figures);
    let mut seeders: u16 = 0;
    // Each direction has its own swarms, so that no announce of the rollback hides a loss in the upgrade.
    for (direction, seed) in [("upgrade", 1), ("rollback", 2)] {
        figures.note("direction", direction);
        let args = format!("{} --failover --seed {seed}", population(MAX_LOAD_SECS));
        let load = Load::start(&rollout.cluster, "eu", &SIX_NODES, &SIX_NODES, &args);
        rollout.roll(|cluster, writer| {
            seeders += 1;
            for query in ["&event=started", "&downloaded=9&left=0&event=completed"] {
                http::announce(cluster.announce(writer), &SWARM, 5000 + seeders, query);
            }
        });
        load.interrupt().check(&mut figures, 0);
        for node in SIX_NODES {
            let counted = || http::scrape(rollout.cluster.announce(node), &[SWARM])[0];
            let expected = [u32::from(seeders), u32::from(seeders), 0];
            assert_converges(&format!("the seeders and downloads at {node} after the {direction}"), expected, counted);
        }
        wait_until_healthy(&rollout.cluster, "eu-1");
    }
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn private_cluster_keeps_its_users_and_exact_totals() {
    const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
    let figures = Figures::default();
    let settings = ["private.checkpoint_interval=5s", "limits.max_swarm_peers_per_host=10000"];
    let mut rollout = Rollout::start(Cluster::private(Network::loopback(), &[], &settings).routine(), &NODES, &figures);
    let active_users = choose(8, 1000);
    rollout.cluster.populate("eu-1", active_users, 100);

    let mut last_user = active_users;
    let mut accounts = Accounts::new();
    for (direction, torrents) in [("upgrade", 1..=50), ("rollback", 51..=100)] {
        figures.note("direction", direction);
        let load = PrivateLoad::start(&rollout.cluster, &NODES, active_users, torrents);
        let strangers = Strangers::start(&rollout.cluster, &NODES);
        rollout.roll(|cluster, writer| {
            last_user += 1;
            let user =
                serde_json::json!({"id": last_user, "name": format!("user{last_user}"), "passkey": passkey(last_user)});
            cluster.try_run(writer, "private user import -", &format!("{user}\n")).unwrap();
            accounts.insert((last_user, 1), [0, 0]);
            cluster.wait_for_user(last_user, 1);
        });
        strangers.assert_never_served();
        accounts.extend(load.finish(&figures));
        wait_until_healthy(&rollout.cluster, "eu-1");
        for node in NODES {
            let what = format!("the users and totals of {node} after the {direction}");
            assert_converges(&what, totals_of(&accounts), || totals_on(&rollout.cluster, node));
        }
        if direction == "upgrade" {
            rollout.cluster.try_run("eu-1", "config set announce.interval=20m", "").unwrap();
        }
    }
}

#[test]
#[ignore = "slow"]
fn cluster_that_only_a_command_has_closed_serves_no_stranger() {
    const NODES: [&str; 2] = ["eu-1", "us-1"];
    let mut rollout = Rollout::start(Cluster::new(Network::loopback(), &[]).routine(), &NODES, &Figures::default());
    let listed = [0x80; 20];
    for command in [&format!("acl add allowed-torrents {}", hex::encode(listed)), "config set acl.mode=allow"] {
        rollout.cluster.try_run("eu-1", command, "").unwrap();
    }

    let strangers = Strangers::start(&rollout.cluster, &NODES);
    let addrs = NODES.map(|node| rollout.cluster.announce(node));
    let members = Repeated::start(move |(): &mut ()| {
        for addr in addrs {
            let _ = http::try_get(addr, &http::announce_target(&listed, 6881, ""));
        }
    });
    for _direction in ["upgrade", "rollback"] {
        rollout.roll(|cluster, writer| {
            cluster.try_run(writer, "config set acl.mode=allow", "").unwrap();
        });
    }
    members.finish();
    strangers.assert_never_served();
}
