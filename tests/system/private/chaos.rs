//! Clients that move between all nodes while nodes, the network and the database fail.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::Signal;
use tidings_common::faults::DOUBLE_COUNT_VAR;
use tidings_testkit::cluster::{Cluster, elements};
use tidings_testkit::database::Database;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::namespace;
use tidings_testkit::network::Network;
use tidings_testkit::wait::{wait_for, wait_until};

use super::load::{Accounts, Load, totals_of, totals_on};

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
const TORRENTS: u32 = 100;
/// The lossy link repairs about 500 accounts per second, and each of 100,000 may have changed.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(300);

/// A relay in front of the database that can stop a connection at a commit with credit.
#[derive(Default)]
struct CommitTrap {
    /// Whether the trapped commit reaches the database. The writer never gets a reply.
    armed: Mutex<Option<bool>>,
    sprung: AtomicBool,
}

impl CommitTrap {
    fn relay(self: Arc<Self>, listener: &TcpListener, database: SocketAddr) {
        for client in listener.incoming().map(Result::unwrap) {
            let Ok(server) = TcpStream::connect(database) else { continue };
            let is_muted = Arc::new(AtomicBool::new(false));
            for (from, to) in [(&client, &server), (&server, &client)] {
                let mut from = from.try_clone().unwrap();
                let mut to = to.try_clone().unwrap();
                let trap = self.clone();
                let is_muted = is_muted.clone();
                to.set_nodelay(true).unwrap();
                thread::spawn(move || {
                    let mut buffer = vec![0; 1 << 16];
                    let mut has_credit = false;
                    while let Ok(length @ 1..) = from.read(&mut buffer) {
                        let data = &buffer[..length];
                        let mut passes = !is_muted.load(Relaxed);
                        has_credit |= data.windows(19).any(|it| it == b"STRAIGHT_JOIN users");
                        let is_commit = data.ends_with(b"COMMIT") && std::mem::take(&mut has_credit);
                        let trapped = trap.armed.lock().take_if(|_| is_commit);
                        if let Some(reaches) = trapped {
                            is_muted.store(true, Relaxed);
                            passes = reaches;
                        }
                        if passes && to.write_all(data).is_err() {
                            break;
                        }
                        trap.sprung.fetch_or(trapped.is_some(), Relaxed);
                    }
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    }
}

fn restart(cluster: &mut Cluster, node: &str, down: Duration) {
    sleep(down);
    cluster.launch(node, &[]);
    cluster.wait_ready();
}

/// Returns the time until all nodes have the accounts that changed during a network partition.
fn wait_for_repair(cluster: &Cluster) -> Duration {
    let start = Instant::now();
    cluster.wait_ready_at(&NODES);
    // `status` panics if a node is unreachable, which must not pass for having caught up.
    let is_loading = |node: &&str| elements(&cluster.status(node)["conditions"]).any(|it| it["name"] == "loading");
    while let Some(node) = NODES.into_iter().find(is_loading) {
        assert!(start.elapsed() < REPAIR_TIMEOUT, "{node} has not caught up after {REPAIR_TIMEOUT:?}");
        sleep(Duration::from_millis(250));
    }
    start.elapsed()
}

fn inject_faults(cluster: &mut Cluster, db: &mut Database, trap: &CommitTrap, figures: &Figures) {
    let seconds = |quick, full| Duration::from_secs(choose(quick, full));
    for reaches_database in [false, true] {
        *trap.armed.lock() = Some(reaches_database);
        wait_until("a commit is trapped", || trap.sprung.swap(false, Relaxed));
        let writer = wait_for("a writer", || {
            NODES.into_iter().find(|it| cluster.metric(it, "tidings_unit3d_writer", &[]) == 1.0)
        });
        cluster.signal(writer, Signal::KILL);
        restart(cluster, writer, seconds(1, 15));
    }
    db.kill();
    let outage = Instant::now();
    for node in choose(&NODES[1..2], &NODES[..]) {
        cluster.signal(node, Signal::STOP);
        sleep(seconds(3, 10));
        cluster.resume(node);
        cluster.signal(node, Signal::KILL);
        // Its answered announces must survive on the other nodes.
        std::fs::remove_dir_all(cluster.dir.path().join(node)).unwrap();
        restart(cluster, node, seconds(1, 5));
        wait_until("the node has caught up", || cluster.try_run(node, "private user show 1", "").is_ok());
    }
    cluster.network.namespaces().isolate("us");
    sleep(seconds(6, 60));
    cluster.network.namespaces().heal();
    figures.note("repair after the network partition", format!("{:.0?}", wait_for_repair(cluster)));
    cluster.wait_ready();
    sleep(seconds(0, 300).saturating_sub(outage.elapsed()));
    db.start(&cluster.network);
    for node in NODES {
        cluster.stop(node);
        restart(cluster, node, Duration::ZERO);
    }
}

/// Returns the numbers of wrong totals in the database and on the nodes.
fn run(users: u32, is_planted: bool, figures: &Figures) -> [u64; 2] {
    let network = Network::wan(&[("eu", "us", Wan::round_trip_millis(100).loss_percent(0.5))]);
    let mut db = Database::create(&network, users, TORRENTS);
    let trap = Arc::<CommitTrap>::default();
    let relay_addr = SocketAddr::new(db.addr.ip(), 3307);
    let eu = network.namespaces().region("eu").file();
    let listener = network.enter("eu", || TcpListener::bind(relay_addr).unwrap());
    thread::spawn({
        let trap = trap.clone();
        let database = db.addr;
        move || namespace::enter(&eu, || trap.relay(&listener, database))
    });
    let [url, key] = db.settings(relay_addr);
    let settings = [&url, &key, "private.checkpoint_interval=5s", "limits.max_swarm_peers_per_host=10000"];
    let mut cluster = Cluster::private(network, &[], &settings);
    cluster.environment.extend(is_planted.then_some((DOUBLE_COUNT_VAR, "1")));
    cluster.launch_nodes(&NODES);
    cluster.wait_for_user(users, TORRENTS);

    let load = Load::start(&cluster, &NODES, users, 1..=TORRENTS);
    if is_planted {
        // The bug doubles bytes only in one of 64 announces that follow an update.
        wait_until("about a thousand announces can trigger the bug", || load.answered() >= 2500);
    } else {
        inject_faults(&mut cluster, &mut db, &trap, figures);
    }
    count_wrong_totals(&cluster, &db, &load.finish(figures))
}

fn count_wrong_totals(cluster: &Cluster, db: &Database, accounts: &Accounts) -> [u64; 2] {
    let totals_on = |node: &str| totals_on(cluster, node).join("\n");
    let totals_in_database = || db.sql("SELECT id, uploaded, downloaded FROM users ORDER BY id");
    wait_until("all announces are on all nodes, and written", || {
        let is_written = |node| cluster.metric(node, "tidings_unit3d_unwritten_age_seconds", &[]) == 0.0;
        NODES.iter().all(|node| is_written(node) && totals_on(node) == totals_in_database())
    });
    let differing = |found: String, expected: Vec<String>| {
        let wrong = found.lines().zip(&expected).filter(|(found, expected)| found != expected);
        (wrong.inspect(|pair| println!("{pair:?}")).count() + found.lines().count().abs_diff(expected.len())) as u64
    };
    let by_account = accounts.iter().map(|((user, torrent), [up, down])| format!("{user} {torrent} {up} {down} 0"));
    let history = db.sql("SELECT user_id, torrent_id, uploaded, downloaded, active FROM history ORDER BY 1, 2");
    let in_database = differing(history, by_account.collect()) + differing(totals_in_database(), totals_of(accounts));
    let on_node = |node: &&str| differing(totals_on(node), totals_of(accounts));
    [in_database, NODES.iter().map(on_node).sum()]
}

#[test]
#[ignore = "needs root, ip, mariadbd, mariadb, mariadb-install-db"]
fn no_byte_is_lost_or_doubled() {
    let mut figures = Figures::default();
    let [in_database, on_nodes] = run(choose(8, 1000), false, &figures);
    figures.zero("wrong rows in the database", in_database);
    figures.zero("wrong totals on the nodes", on_nodes);
    figures.assert_passed();
}

#[test]
#[ignore = "needs root, ip, fault-injection, mariadbd, mariadb, mariadb-install-db"]
fn planted_double_count_is_detected() {
    let wrong = run(8, true, &Figures::default());
    assert!(wrong.iter().all(|count| *count > 0), "{wrong:?}");
}
