//! A UNIT3D site with three nodes: moving between trackers, and the rules that span nodes.

use std::thread::sleep;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::database::{API_KEY, Database, PEER_COLUMNS};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http::{self, compact_peers, escaped};
use tidings_testkit::network::Network;
use tidings_testkit::traffic;
use tidings_testkit::wait::assert_converges;

use super::{info_hash, passkey, target, text_field};

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];
/// The site's rows tell times only to the second.
const SWITCH_DELAY: Duration = Duration::from_millis(1100);

/// Starts the nodes, of which only the first can reach the database.
fn start(network: Network, db: &Database) -> Cluster {
    let mut cluster =
        Cluster::private(network, &[], &["announce.trusted_proxies=['127.0.0.0/8']", "unit3d.flush_interval=300ms"]);
    cluster.launch(NODES[0], &db.settings(db.addr));
    cluster.wait_ready();
    cluster.launch_nodes(&NODES[1..]);
    cluster.wait_for_user(1, 1);
    cluster
}

fn post(cluster: &Cluster, path: &str) -> http::Reply {
    http::send(cluster.announce(NODES[0]), &format!("POST /announce/{API_KEY}/{path}"), "content-length: 0\r\n")
        .unwrap()
}

/// A client that downloads and uploads for ever, and is restarted from time to time.
struct Client {
    user: u32,
    torrent: u32,
    random: StdRng,
    peer_id: String,
    tracker_id: String,
    event: &'static str,
    /// Uploaded in this run. It has downloaded half as much.
    uploaded: u64,
    total: u64,
}

impl Client {
    fn advance(&mut self) {
        if self.event == "stopped" {
            // qBittorrent keeps its peer ID when a torrent is resumed, but not when it is restarted.
            if self.peer_id.is_empty() || self.random.random() {
                self.peer_id = format!("-qB5000-{:012}", self.random.random::<u32>());
                self.tracker_id.clear();
            }
            self.event = "started";
            self.uploaded = 0;
            return;
        }
        let bytes = 2 * self.random.random_range(0..1_000_000);
        self.uploaded += bytes;
        self.total += bytes;
        self.event = if self.random.random_bool(0.2) { "stopped" } else { "" };
    }

    fn announce_to(&mut self, cluster: &Cluster) {
        let Self { user, peer_id, tracker_id, event, uploaded, .. } = &self;
        let rest = format!(
            "&peer_id={peer_id}&port={}&uploaded={uploaded}&downloaded={}&left=1&event={event}&trackerid={tracker_id}",
            50_000 + user,
            uploaded / 2
        );
        let reply =
            cluster.request(NODES.choose(&mut self.random).unwrap(), &target(&passkey(self.user), self.torrent, &rest));
        self.tracker_id = text_field(&reply.body, "tracker id").unwrap_or_else(|| panic!("{}", reply.text()));
    }

    /// Returns what the other tracker does for the announce: it credits the increase over the client's row.
    fn announce_sql(&self) -> String {
        let Self { user, torrent, peer_id, uploaded, .. } = self;
        let downloaded = uploaded / 2;
        let row = format!("user_id = {user} AND torrent_id = {torrent} AND peer_id = '{peer_id}'");
        let increase =
            |column, new: u64| format!("COALESCE((SELECT {new} - LEAST({column}, {new}) FROM peers WHERE {row}), 0)");
        format!(
            "UPDATE users SET uploaded = uploaded + {}, downloaded = downloaded + {} WHERE id = {user}; \
             REPLACE INTO peers ({PEER_COLUMNS}) \
             VALUES ({user}, {torrent}, '{peer_id}', X'C0000201', {}, 'old', {uploaded}, {downloaded}, 1, \
             FALSE, {}, TRUE, FALSE, UTC_TIMESTAMP(), UTC_TIMESTAMP());",
            increase("uploaded", *uploaded),
            increase("downloaded", downloaded),
            50_000 + user,
            self.event != "stopped",
        )
    }
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn moving_back_and_forth_counts_every_byte_once() {
    move_back_and_forth("+00:00");
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn database_west_of_utc_changes_nothing() {
    move_back_and_forth("-05:00");
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn database_east_of_utc_changes_nothing() {
    move_back_and_forth("+09:30");
}

/// Like UNIT3D's built-in tracker, the other one writes UTC text in a session with the server's `time_zone`.
fn move_back_and_forth(time_zone: &str) {
    const ROUNDS: usize = 4;
    let users: u32 = choose(12, 100);
    let torrents: u32 = choose(2, 10);
    let network = Network::loopback();
    let db = Database::create(&network, users + 1, torrents);
    db.sql(&format!("SET GLOBAL time_zone = '{time_zone}'"));
    let cluster = start(network, &db);
    let mut clients = Vec::new();
    for (user, torrent) in (1..=users).flat_map(|user| (1..=torrents).map(move |torrent| (user, torrent))) {
        let random = StdRng::seed_from_u64(clients.len() as u64);
        let peer_id = String::new();
        clients.push(Client {
            user,
            torrent,
            random,
            peer_id,
            tracker_id: String::new(),
            event: "stopped",
            uploaded: 0,
            total: 0,
        });
    }

    for _ in 0..4 {
        for _ in 0..ROUNDS {
            for clients in clients.chunks_mut(100) {
                let mut sql = String::new();
                for client in clients {
                    client.advance();
                    sql += &client.announce_sql();
                }
                db.sql(&format!("BEGIN; {sql} COMMIT"));
            }
        }
        sleep(SWITCH_DELAY);

        assert_eq!(post(&cluster, "reread").status, 200);
        let newcomer =
            |event| cluster.request("us-1", &target(&passkey(users + 1), 1, &format!("&numwant=200&event={event}")));
        for client in clients.iter().filter(|client| client.torrent == 1 && client.event != "stopped") {
            let is_listed =
                || compact_peers(&newcomer("")).iter().any(|peer| u32::from(peer.port()) == 50_000 + client.user);
            assert_converges("the swarm has the other tracker's peers", true, is_listed);
        }
        newcomer("stopped");

        traffic::concurrently(clients.chunks_mut(4 * torrents as usize), |clients| {
            for _ in 0..ROUNDS {
                for client in &mut *clients {
                    client.advance();
                    client.announce_to(&cluster);
                }
            }
        });
        let totals = clients.chunks(torrents as usize).map(|own| own.iter().map(|client| client.total).sum::<u64>());
        let expected: Vec<_> = totals.map(|total| format!("{total} {}", total / 2)).collect();
        db.wait_for(
            &format!("SELECT uploaded, downloaded FROM users WHERE id <= {users} ORDER BY id"),
            &expected.join("\n"),
        );
        // The site deactivates peers by such a comparison.
        for table in ["peers", "history", "torrents"] {
            let age = "ABS(TIMESTAMPDIFF(MINUTE, updated_at, UTC_TIMESTAMP()))";
            assert_eq!(db.sql(&format!("SELECT MAX({age}) < 20 FROM {table}")), "1", "{table}");
        }
        sleep(SWITCH_DELAY);
    }
    Figures::default()
        .note(&format!("exact totals on {}", db.sql("SELECT VERSION()")), format!("{} clients", clients.len()));
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn rules_of_the_site_hold_across_nodes() {
    const TORRENTS: u32 = 20;
    let network = Network::loopback();
    let db = Database::create(&network, 2, TORRENTS);
    db.sql("UPDATE `groups` SET download_slots = 2");
    let cluster = start(network, &db);
    let has_slot = |torrent: u32, rest: &str| {
        let reply = cluster.request(NODES[torrent as usize % 3], &target(&passkey(1), torrent, rest));
        assert!(reply.contains(b"tracker id"), "{}", reply.text());
        !reply.contains(b"download slots")
    };
    let download_all = || -> Vec<u32> {
        let download = |torrent| has_slot(torrent, "&left=9").then_some(torrent);
        traffic::concurrently(1..=TORRENTS, download).into_iter().flatten().collect()
    };
    let at_first = download_all().len();
    assert!((2..=2 * NODES.len()).contains(&at_first), "{at_first}");
    assert_converges("two downloads have a slot", 2, || download_all().len());
    let downloads = download_all();
    assert_eq!(download_all(), downloads);
    db.wait_for("SELECT SUM(leechers) FROM torrents", "2");
    let leechers = |torrent| {
        let scrape = format!("/scrape/{}?info_hash={}", passkey(2), escaped(&info_hash(torrent)));
        http::scraped(&cluster.request("eu-1", &scrape), &info_hash(torrent))[2]
    };
    assert_converges("the swarms have two leechers", 2, || (1..=TORRENTS).map(leechers).sum::<u32>());
    let next = (1..=TORRENTS).find(|it| it % 3 == downloads[0] % 3 && !downloads.contains(it)).unwrap();
    has_slot(downloads[0], "&downloaded=9");
    assert!(has_slot(next, "&left=9"), "a download begins just after another has finished");
    Figures::default().note("downloads with a slot, at first and settled", format!("{at_first}, {}", downloads.len()));

    assert!(cluster.failure("us-1", &target(&passkey(2), 99, "")).is_some());
    db.wait_for("SELECT user_id FROM unregistered_info_hashes WHERE info_hash = UNHEX(SHA1(99))", "2");

    for number in 0..choose(60, 1500) {
        cluster.request("eu-2", &target(&passkey(2), 1, &format!("&peer_id=-qB5000-{number:012}&uploaded={number}")));
    }
    let last = choose(59, 1499);
    db.wait_for(
        "SELECT MAX(uploaded), SUM(active), COUNT(*) <= 8 FROM peers WHERE user_id = 2",
        &format!("{last} 3 1"),
    );

    let reload = post(&cluster, "config/reload");
    assert!(reload.status == 501 && reload.contains(b"tidings private factors"), "{}", reload.text());
    cluster.try_run("eu-2", "private factors --download-factor 0", "").unwrap();
}
