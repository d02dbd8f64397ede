//! Clients that move between all nodes while nodes, the network and the database fail.

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::seq::IndexedMutRandom;
use rustix::process::Signal;
use tidings_common::faults::DOUBLE_COUNT_VAR;
use tidings_testkit::database::Database;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::namespace;
use tidings_testkit::network::Network;
use tidings_testkit::transfers::Transfers;
use tidings_testkit::wait::{wait_for, wait_until};
use tokio::time::timeout;

use super::{Site, block_on, passkey, target, tracker_id};

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
const TORRENTS: u32 = 100;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

struct Peer {
    user: u32,
    torrent: u32,
    transfers: Transfers,
    tracker_id: String,
}

#[derive(Default)]
struct Load {
    idle: Mutex<VecDeque<Peer>>,
    /// The oracle: the bytes of each user and torrent that has stopped for good.
    finished: Mutex<BTreeMap<(u32, u32), [u64; 2]>>,
    must_finish: AtomicBool,
    is_over: AtomicBool,
    answered: AtomicU64,
}

impl Load {
    /// Announces for the next peer, at a random node of one region. A peer that fails is retried in any region.
    async fn run(&self, nodes: &[SocketAddr], pause: Duration) {
        let connect = |addr| {
            let mut client = super::client(addr);
            client.add_header("user-agent", "Deluge");
            (addr, client)
        };
        let mut clients: Vec<_> = nodes.iter().copied().map(connect).collect();
        while !self.is_over.load(Relaxed) {
            let must_finish = self.must_finish.load(Relaxed);
            tokio::time::sleep(if must_finish { Duration::from_millis(1) } else { pause }).await;
            let Some(mut peer) = self.idle.lock().pop_front() else { continue };
            let Transfers { event, uploaded, downloaded, left, .. } = peer.transfers;
            let rest = format!(
                "&port={}&event={}&uploaded={uploaded}&downloaded={downloaded}&left={left}&trackerid={}&numwant=5",
                20_000 + peer.user,
                event.label(),
                peer.tracker_id
            );
            let client = clients.choose_mut(&mut rand::rng()).unwrap();
            let request = target(&passkey(peer.user), peer.torrent, &rest);
            if let Ok(Ok(id)) = timeout(REQUEST_TIMEOUT, tracker_id(&mut client.1, &request)).await {
                peer.tracker_id = id.unwrap_or(peer.tracker_id);
                self.answered.fetch_add(1, Relaxed);
                if !peer.transfers.advance(&mut rand::rng(), must_finish) {
                    self.finished.lock().insert((peer.user, peer.torrent), peer.transfers.totals);
                    continue;
                }
            } else {
                *client = connect(client.0);
            }
            // Half of the peers come back at once, so that their runs straddle each fault.
            if rand::random() { self.idle.lock().push_front(peer) } else { self.idle.lock().push_back(peer) }
        }
    }
}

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

fn restart(site: &mut Site, node: &str, down: Duration) {
    sleep(down);
    site.launch(node, &[]);
    site.wait_ready();
}

fn inject_faults(site: &mut Site, db: &mut Database, trap: &CommitTrap) {
    let seconds = |quick, full| Duration::from_secs(choose(quick, full));
    for reaches_database in [false, true] {
        *trap.armed.lock() = Some(reaches_database);
        wait_until("a commit is trapped", || trap.sprung.swap(false, Relaxed));
        let writer =
            wait_for("a writer", || NODES.into_iter().find(|it| site.metric(it, "tidings_unit3d_writer", &[]) == 1.0));
        site.signal(writer, Signal::KILL);
        restart(site, writer, seconds(1, 15));
    }
    db.kill();
    let outage = Instant::now();
    for node in choose(&NODES[1..2], &NODES[..]) {
        site.signal(node, Signal::STOP);
        sleep(seconds(3, 10));
        site.resume(node);
        site.signal(node, Signal::KILL);
        // Its answered announces must survive on the other nodes.
        std::fs::remove_dir_all(site.dir.path().join(node)).unwrap();
        restart(site, node, seconds(1, 5));
        wait_until("the node has caught up", || site.try_run(node, "private user show 1", "").is_ok());
    }
    site.network.namespaces().isolate("us");
    sleep(seconds(6, 60));
    site.network.namespaces().heal();
    site.wait_ready();
    sleep(seconds(0, 300).saturating_sub(outage.elapsed()));
    db.start(&site.network);
    for node in NODES {
        site.signal(node, Signal::TERM);
        assert!(site.wait_for_exit(node).success());
        restart(site, node, Duration::ZERO);
    }
}

/// Returns the numbers of wrong totals in the database and on the nodes.
fn run(users: u32, is_planted: bool, figures: &Figures) -> [u64; 2] {
    let network = Network::wan(&[("eu", "us", Wan::round_trip_millis(100).loss_percent(0.5))]);
    let mut db = Database::create(&network, users, TORRENTS);
    let trap = Arc::<CommitTrap>::default();
    let relay_addr = SocketAddr::new(db.addr.ip(), 3307);
    let (eu, listener) =
        (network.namespaces().region("eu").file(), network.enter("eu", || TcpListener::bind(relay_addr).unwrap()));
    thread::spawn({
        let trap = trap.clone();
        let database = db.addr;
        move || namespace::enter(&eu, || trap.relay(&listener, database))
    });
    let [url, key] = db.settings(relay_addr);
    let settings = [&url, &key, "private.checkpoint_interval=5s", "limits.max_swarm_peers_per_host=10000"];
    let mut site = Site::start(network, &[], &settings);
    site.environment.extend(is_planted.then_some((DOUBLE_COUNT_VAR, "1")));
    for node in NODES.iter() {
        site.launch(node, &[]);
    }
    site.wait_ready();
    for node in NODES.iter() {
        site.wait_for_access(node, &passkey(users), TORRENTS);
    }

    let peer = |at| Peer {
        user: 1 + at % users,
        torrent: 1 + at / users,
        transfers: Transfers::default(),
        tracker_id: String::new(),
    };
    let peers = users * TORRENTS;
    let load = Arc::<Load>::default();
    load.idle.lock().extend((0..peers).map(peer));
    for region in ["eu", "us"] {
        let nodes: Vec<_> =
            NODES.iter().filter(|node| node.starts_with(region)).map(|node| site.announce(node)).collect();
        let file = site.network.namespaces().region(region).file();
        let load = load.clone();
        let clients =
            async move { join_all((0..choose(8, 100)).map(|_| load.run(&nodes, Duration::from_millis(100)))).await };
        thread::spawn(move || namespace::enter(&file, || block_on(clients)));
    }
    if is_planted {
        // The bug doubles bytes only in one of 64 announces that follow an update.
        wait_until("about a thousand announces can trigger the bug", || load.answered.load(Relaxed) >= 2500);
    } else {
        inject_faults(&mut site, &mut db, &trap);
    }
    load.must_finish.store(true, Relaxed);
    for share in 1..=4 {
        wait_until("all peers have stopped", || load.finished.lock().len() as u32 >= peers / 4 * share);
    }
    load.is_over.store(true, Relaxed);
    figures.note("peers, and answered announces", format!("{peers}, {}", load.answered.load(Relaxed)));
    count_wrong_totals(&site, &db, &load.finished.lock())
}

fn count_wrong_totals(site: &Site, db: &Database, accounts: &BTreeMap<(u32, u32), [u64; 2]>) -> [u64; 2] {
    let totals_on = |node: &str| {
        let line = |it: &serde_json::Value| {
            format!("{} {} {}\n", it["id"], it["totals"]["uploaded"], it["totals"]["downloaded"])
        };
        site.json(node, "private user list").as_array().unwrap().iter().map(line).collect::<String>()
    };
    let totals_in_database = || db.sql("SELECT id, uploaded, downloaded FROM users ORDER BY id");
    wait_until("all announces are on all nodes, and written", || {
        let is_written = |node| site.metric(node, "tidings_unit3d_unwritten_age_seconds", &[]) == 0.0;
        NODES.iter().all(|node| is_written(node) && totals_on(node).trim_end() == totals_in_database())
    });
    let mut users = BTreeMap::<u32, [u64; 2]>::new();
    for ((user, _), [up, down]) in accounts {
        let sums = users.entry(*user).or_default();
        *sums = [sums[0] + up, sums[1] + down];
    }
    let differing = |found: String, expected: Vec<String>| {
        let wrong = found.lines().zip(&expected).filter(|(found, expected)| found != expected);
        (wrong.inspect(|pair| println!("{pair:?}")).count() + found.lines().count().abs_diff(expected.len())) as u64
    };
    let by_user = || users.iter().map(|(user, [up, down])| format!("{user} {up} {down}")).collect();
    let by_account = accounts.iter().map(|((user, torrent), [up, down])| format!("{user} {torrent} {up} {down} 0"));
    let history = db.sql("SELECT user_id, torrent_id, uploaded, downloaded, active FROM history ORDER BY 1, 2");
    let in_database = differing(history, by_account.collect()) + differing(totals_in_database(), by_user());
    let on_node = |node: &&str| differing(totals_on(node), by_user());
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
