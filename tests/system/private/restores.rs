//! A UNIT3D site whose database goes back in time, fails, or meets a second cluster.

use std::process::Command;
use std::thread::{scope, sleep};
use std::time::Duration;

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::database::{API_KEY, Database, Dump, PEER_COLUMNS};
use tidings_testkit::figures::choose;
use tidings_testkit::network::Network;
use tidings_testkit::wait::{wait_for, wait_for_ok, wait_until};
use tidings_testkit::{http, traffic};

use super::{info_hash, passkey, target, text_field};

const NODES: [&str; 2] = ["eu-1", "eu-2"];
const USERS: u32 = 6;
const TORRENTS: u32 = 3;
/// What each client had uploaded at the previous tracker, which has credited it.
const MIGRATED: u64 = 4000;
const GUIDE: &str = include_str!("../../../docs/guide/unit3d.md");

fn flush_interval() -> Duration {
    Duration::from_millis(choose(200, 3000))
}

/// Each user runs each torrent, and downloads half as much as they upload.
struct Fixture {
    cluster: Cluster,
    db: Database,
    before_migration: Dump,
    /// What each client has uploaded, and its `tracker id`.
    clients: Mutex<Vec<(u64, String)>>,
}

fn accounts() -> impl Iterator<Item = (u32, u32)> {
    (1..=USERS).flat_map(|user| (1..=TORRENTS).map(move |torrent| (user, torrent)))
}

fn start_cluster(network: Network, db: &Database, nodes: &[&str]) -> Cluster {
    let [url, key] = db.settings(db.addr);
    let flush_interval = format!("unit3d.flush_interval={}ms", flush_interval().as_millis());
    let cluster = Cluster::private(network, nodes, &[&url, &key, &flush_interval]);
    cluster.wait_for_user(USERS, TORRENTS);
    cluster
}

/// Runs the guide's command, and returns what it prints.
fn try_reconcile(cluster: &Cluster, node: &str) -> Result<String, String> {
    let line = GUIDE.lines().find(|line| line.starts_with("$ curl") && line.ends_with("/reconcile")).unwrap();
    let command =
        line[2..].replace("TRACKER_HOST:6969", &cluster.announce(node).to_string()).replace("TRACKER_KEY", API_KEY);
    let reply = String::from_utf8(Command::new("sh").args(["-c", &command]).output().unwrap().stdout).unwrap();
    if reply.contains("corrected_users") { Ok(reply) } else { Err(reply) }
}

/// Waits until `tidings status` fails with this condition, and returns its cause.
#[track_caller]
fn wait_for_error(cluster: &Cluster, name: &str, part: &str) -> String {
    let cause = wait_for_ok(name, || {
        // Only the node that has tried to write knows why it cannot.
        let mut conditions = Vec::new();
        for node in NODES {
            // The errors of the database can name a user.
            let Some(anonymous) = cluster.get(node, "/api/v1/cluster") else { continue };
            assert!(!anonymous.contains("UNIT3D database"), "{anonymous}");
            let token = http::authorization(&cluster.data_dir(node));
            let status = http::get_with(cluster.admin(node), "/api/v1/cluster", &token).json();
            conditions.extend(status["conditions"].as_array().unwrap().clone());
        }
        let errors = conditions.iter().filter(|it| it["severity"] == "error" && it["name"] == name);
        let mut causes = errors.map(|it| it["cause"].as_str().unwrap().to_owned());
        causes.find(|cause| cause.contains(part)).ok_or_else(|| format!("{conditions:?}"))
    });
    assert!(cluster.try_run(NODES[0], "status", "").is_err());
    cause
}

#[track_caller]
fn wait_until_credit_flows(cluster: &Cluster) {
    wait_for_ok("no condition is about credit", || {
        let status = cluster.get(NODES[0], "/api/v1/cluster").unwrap();
        if status.contains("credit_held") || status.contains("credit_delayed") { Err(status) } else { Ok(()) }
    });
}

impl Fixture {
    fn start() -> Self {
        Self::start_after("SELECT 1")
    }

    /// Runs `sql` before the migration.
    fn start_after(sql: &str) -> Self {
        let network = Network::loopback();
        let db = Database::create(&network, USERS, TORRENTS);
        let half = MIGRATED / 2;
        db.sql(&format!(
            "INSERT INTO peers ({PEER_COLUMNS}) SELECT users.id, torrents.id, '-qB5000-0123456789ab', 'abcd', 51413, 'old', \
                 {MIGRATED}, {half}, 1, 0, 1, 1, 0, UTC_TIMESTAMP(), UTC_TIMESTAMP() - INTERVAL 1 MINUTE FROM users, torrents;
             INSERT INTO history SELECT user_id, torrent_id, uploaded, downloaded, uploaded, downloaded, uploaded, \
                 downloaded, 0, agent, 0, 1, 0, created_at, updated_at, NULL FROM peers;
             UPDATE users SET uploaded = {MIGRATED} * {TORRENTS}, downloaded = {half} * {TORRENTS};
             UPDATE torrents SET balance = {half} * {USERS}; {sql}"
        ));
        let before_migration = db.dump(&[]);
        let cluster = start_cluster(network, &db, &NODES);
        let clients = Mutex::new(accounts().map(|_| (MIGRATED, String::new())).collect());
        Self { cluster, db, before_migration, clients }
    }

    /// Lets each client transfer some bytes, and announce them.
    fn transfer_at(&self, cluster: &Cluster, nodes: &[&str]) {
        let mut clients = self.clients.lock();
        for ((user, torrent), (uploaded, tracker_id)) in accounts().zip(clients.iter_mut()) {
            *uploaded += u64::from(2 * (100 * user + torrent));
            let rest = format!("&uploaded={uploaded}&downloaded={}&left=1&trackerid={tracker_id}", *uploaded / 2);
            let node = nodes[*uploaded as usize / 2 % nodes.len()];
            *tracker_id = wait_for_ok("an announce is recorded", || {
                let reply = cluster.request(node, &target(&passkey(user), torrent, &rest));
                text_field(&reply.body, "tracker id").ok_or_else(|| reply.text())
            });
        }
    }

    fn transfer(&self) {
        self.transfer_at(&self.cluster, &NODES);
    }

    fn under_load<T>(&self, action: impl FnOnce() -> T) -> T {
        traffic::beside(Duration::from_millis(300), [|| self.transfer()], action)
    }

    /// Returns a dump that lacks some credit by the time it is returned.
    fn dump(&self, options: &[&str]) -> Dump {
        self.transfer();
        self.wait_until_exact();
        let dump = self.under_load(|| self.db.dump(options));
        self.transfer();
        self.wait_until_exact();
        dump
    }

    /// Restores tables so slowly that the writer gets a turn between any two steps, and follows the guide.
    #[track_caller]
    fn restore_and_reconcile(&self, dump: &Dump, tables: &[&str]) {
        println!("restoring {tables:?}");
        self.under_load(|| {
            self.db.restore(dump, tables, || sleep(flush_interval() * 3 / 2));
            self.reconcile();
        });
        self.wait_until_exact();
    }

    #[track_caller]
    fn reconcile(&self) {
        wait_for_error(&self.cluster, "credit_held", "");
        try_reconcile(&self.cluster, NODES[1]).unwrap();
        wait_until_credit_flows(&self.cluster);
    }

    #[track_caller]
    fn wait_until_exact(&self) {
        let uploads: Vec<_> = accounts().zip(self.clients.lock().iter().map(|(uploaded, _)| *uploaded)).collect();
        let sum = |is_included: &dyn Fn((u32, u32)) -> bool| -> u64 {
            uploads.iter().filter(|(account, _)| is_included(*account)).map(|(_, uploaded)| uploaded).sum()
        };
        let line = |uploaded: u64| format!("{uploaded} {}", uploaded / 2);
        let users: Vec<_> = (1..=USERS).map(|id| line(sum(&|(user, _)| user == id))).collect();
        let torrents: Vec<_> = (1..=TORRENTS).map(|id| (sum(&|(_, torrent)| torrent == id) / 2).to_string()).collect();
        let history: Vec<_> = uploads.iter().map(|(_, uploaded)| format!("{0} {0}", line(*uploaded))).collect();
        self.db.wait_for(
            &format!("SELECT uploaded, downloaded FROM users WHERE id <= {USERS} ORDER BY id"),
            &users.join("\n"),
        );
        self.db.wait_for(
            &format!("SELECT balance FROM torrents WHERE id <= {TORRENTS} ORDER BY id"),
            &torrents.join("\n"),
        );
        self.db.wait_for(
            &format!(
                "SELECT uploaded, downloaded, actual_uploaded, actual_downloaded FROM history \
                 WHERE user_id <= {USERS} AND torrent_id <= {TORRENTS} ORDER BY user_id, torrent_id"
            ),
            &history.join("\n"),
        );
    }

    /// Calls the API as the site does.
    #[track_caller]
    fn put(&self, resource: &str, body: &Value) {
        let request = format!("PUT /announce/{API_KEY}/{resource}");
        let reply = http::submit(self.cluster.announce(NODES[0]), &request, "", &body.to_string());
        assert_eq!(reply.status, 200, "{}", reply.text());
    }
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn dump_is_restored_slowly_and_in_any_order() {
    let it = Fixture::start();
    let older = it.dump(&[]);
    let newer = it.dump(&[]);
    let mut tables = newer.tables();
    it.restore_and_reconcile(&newer, &tables);
    tables.reverse();
    it.restore_and_reconcile(&older, &tables);
    for seed in 0..choose(0, 2) {
        tables.shuffle(&mut StdRng::seed_from_u64(seed));
        it.restore_and_reconcile(&newer, &tables);
    }
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn dump_from_before_the_migration_is_restored() {
    let it = Fixture::start();
    it.transfer();
    it.wait_until_exact();
    let tables = it.before_migration.tables();
    it.restore_and_reconcile(&it.before_migration, &tables);

    it.db.sql("DROP DATABASE site; CREATE DATABASE site");
    it.restore_and_reconcile(&it.before_migration, &tables);
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn any_single_table_is_restored() {
    let it = Fixture::start();
    let dump = it.dump(&[]);
    for table in ["users", "torrents", "history", "tidings_accounts", "tidings_cursor"] {
        it.restore_and_reconcile(&dump, &[table]);
    }
    // These rows are another tracker's, and were credited before.
    it.db.restore(&it.before_migration, &["peers"], || {});
    it.under_load(|| it.reconcile());
    it.wait_until_exact();
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn rows_are_overwritten_in_place() {
    let it = Fixture::start();
    for (table, rows) in [
        ("users", "TRUE"),
        ("users", "id = 4"),
        ("torrents", "TRUE"),
        ("history", "user_id = 4"),
        ("tidings_accounts", "user_id = 4"),
    ] {
        it.transfer();
        it.wait_until_exact();
        it.db.sql(&format!("CREATE TABLE saved SELECT * FROM {table} WHERE {rows}"));
        it.transfer();
        it.wait_until_exact();
        it.under_load(|| {
            let restore =
                format!("SET foreign_key_checks = 0; REPLACE INTO {table} SELECT * FROM saved; DROP TABLE saved");
            wait_for_ok("the restore is no victim of a deadlock", || it.db.try_sql(&restore));
            it.reconcile();
        });
        it.wait_until_exact();
    }
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn reconciling_too_early_or_without_need_does_no_harm() {
    let it = Fixture::start();
    let dump = it.dump(&[]);
    let reply = try_reconcile(&it.cluster, NODES[0]).unwrap();
    assert_eq!(reply, r#"{"corrected_torrents":0,"corrected_users":0}"#);
    it.restore_and_reconcile(&dump, &["tidings_accounts", "torrents", "history"]);
    it.restore_and_reconcile(&dump, &["users", "tidings_cursor", "peers"]);
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn restore_while_the_nodes_are_stopped_is_noticed() {
    let mut it = Fixture::start();
    let dump = it.dump(&[]);
    wait_until("the progress is published", || {
        it.cluster.metric(NODES[0], "tidings_unit3d_unwritten_age_seconds", &[]) == 0.0
    });
    for node in NODES {
        it.cluster.stop(node);
    }
    it.db.restore(&dump, &dump.tables(), || {});
    it.cluster.launch_nodes(&NODES);
    it.reconcile();
    it.wait_until_exact();
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn reused_ids_inherit_nothing() {
    const ID: u32 = 7;
    const SIZE: u64 = 20_000_000;
    let it = Fixture::start();
    let dump = it.dump(&[]);
    // `key` selects the passkey and the info hash.
    let add_user_and_torrent = |key: u32, created_at: &str| {
        it.db.sql(&format!(
            "INSERT INTO users (id, username, passkey, created_at) VALUES ({ID}, 'new', '{}', '{created_at}');
             INSERT INTO torrents (id, info_hash) VALUES ({ID}, UNHEX(SHA1({key})))",
            passkey(key)
        ));
        let user = json!({ "id": ID, "group_id": 1, "passkey": passkey(key), "can_download": true, "is_donor": false,
            "is_lifetime": false });
        let torrent = json!({ "id": ID, "status": 1, "info_hash": hex::encode(info_hash(key)), "download_factor": 100,
            "upload_factor": 100 });
        it.put("users", &user);
        it.put("torrents", &torrent);
    };
    let announce = |user, torrent, rest: &str| {
        assert_eq!(it.cluster.failure(NODES[0], &target(&passkey(user), torrent, rest)), None);
    };
    let start = format!("&event=started&left={SIZE}");
    let old_member: u64 = it.db.sql("SELECT downloaded FROM users WHERE id = 1").parse().unwrap();
    let downloads = format!("SELECT downloaded FROM users WHERE id IN (1, {ID}) ORDER BY id");

    add_user_and_torrent(70, "2026-01-01 10:00:00");
    for (user, torrent) in [(70, 1), (1, 70)] {
        announce(user, torrent, &start);
        announce(user, torrent, &format!("&event=completed&downloaded={SIZE}"));
    }
    it.db.wait_for(&downloads, &format!("{}\n{SIZE}", old_member + SIZE));

    for dump in [&dump, &it.before_migration] {
        it.db.restore(dump, &dump.tables(), || {});
        add_user_and_torrent(71, "2026-01-01 10:00:01");
        announce(71, 1, &start);
        announce(1, 71, &start);
        it.reconcile();
        let history = format!(
            "SELECT downloaded, completed_at FROM history WHERE {ID} IN (user_id, torrent_id);
             SELECT SUM(times_completed) FROM torrents"
        );
        it.db.wait_for(&history, "0 NULL\n0 NULL\n0");
        // The old member did download the torrent that the site has lost.
        assert_eq!(it.db.sql(&downloads), format!("{}\n0", old_member + SIZE));
        assert_eq!(it.cluster.json(NODES[0], &format!("private user show {ID}"))["totals"]["downloaded"], 0);
    }
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn info_hash_that_returns_to_its_id_counts_nothing_twice() {
    let it = Fixture::start();
    let dump = it.dump(&[]);
    let before: u64 = it.db.sql("SELECT uploaded FROM users WHERE id = 1").parse().unwrap();
    let upload = |uploaded: u64, expected: u64| {
        let rest = format!("&peer_id=-qB5000-000000000000&uploaded={uploaded}");
        assert_eq!(it.cluster.failure(NODES[0], &target(&passkey(1), 1, &rest)), None);
        it.db.wait_for(&format!("SELECT COUNT(*) FROM peers WHERE uploaded = {uploaded}"), "1");
        assert_eq!(it.db.sql("SELECT uploaded FROM users WHERE id = 1"), (before + expected).to_string());
    };
    upload(1, 0);
    it.db.sql("UPDATE torrents SET deleted_at = NOW() WHERE id = 1");
    it.db.sql("INSERT INTO torrents (id, info_hash) VALUES (51, UNHEX(SHA1(1)))");
    try_reconcile(&it.cluster, NODES[0]).unwrap();
    upload(2, 0);
    upload(502, 500);
    it.db.restore(&dump, &dump.tables(), || {});
    wait_for_error(&it.cluster, "credit_held", "");
    try_reconcile(&it.cluster, NODES[0]).unwrap();
    upload(503, 500);
    upload(510, 507);
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn dropped_column_is_not_taken_for_missing_credit() {
    let it = Fixture::start();
    it.transfer();
    it.wait_until_exact();
    it.db.sql("ALTER TABLE users DROP tidings_uploaded");
    it.transfer();
    wait_for_error(&it.cluster, "credit_held", "tidings_uploaded");
    assert!(try_reconcile(&it.cluster, NODES[0]).unwrap_err().contains("restore it from any dump"));

    it.db.restore(&it.before_migration, &["users"], || {});
    // As if the dump had been made without times in UTC.
    it.db.sql("UPDATE users SET created_at = created_at - INTERVAL 2 HOUR");
    it.reconcile();
    it.wait_until_exact();
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn second_cluster_writes_only_after_the_first_has_stopped() {
    let it = Fixture::start();
    it.transfer();
    it.wait_until_exact();
    let second = start_cluster(Network::loopback(), &it.db, &NODES[..1]);
    wait_for_error(&second, "credit_delayed", "belongs to another cluster");
    let refusal = it.under_load(|| try_reconcile(&second, NODES[0]).unwrap_err());
    assert!(refusal.contains("another cluster is writing"), "{refusal}");
    it.wait_until_exact();

    hand_over(&it, [&it.cluster, &second], [&NODES, &NODES[..1]]);
    hand_over(&it, [&second, &it.cluster], [&NODES[..1], &NODES]);
}

/// The old cluster is only frozen, and comes back.
fn hand_over(it: &Fixture, [old, new]: [&Cluster; 2], [old_nodes, new_nodes]: [&[&str]; 2]) {
    let signal_old = |signal| {
        for node in old_nodes {
            kill_process(old.pid(node), signal).unwrap();
        }
    };
    signal_old(Signal::STOP);
    // The site's rows tell times only to the second.
    sleep(Duration::from_millis(1100));
    it.transfer_at(new, new_nodes);
    wait_for_ok("the other lease has expired", || try_reconcile(new, NODES[0]));
    it.transfer_at(new, new_nodes);
    it.wait_until_exact();
    signal_old(Signal::CONT);
    wait_for_error(old, "credit_delayed", "belongs to another cluster");
    it.wait_until_exact();
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn status_fails_while_credit_does_not_reach_the_site() {
    let mut it = Fixture::start();
    it.transfer();
    it.wait_until_exact();
    let refuse = "\nDELIMITER //\nCREATE TRIGGER refuse BEFORE UPDATE ON users FOR EACH ROW \
                  IF NEW.id = 3 THEN SIGNAL SQLSTATE '45000'; END IF//";
    for (fault, cause, remedy) in [
        ("REVOKE UPDATE ON site.* FROM tidings", "denied", "GRANT UPDATE ON site.* TO tidings"),
        (refuse, "of user 3 on torrent", "DROP TRIGGER refuse"),
    ] {
        it.db.sql(fault);
        it.db.disconnect_nodes();
        it.transfer();
        wait_for_error(&it.cluster, "credit_delayed", cause);
        it.db.sql(remedy);
        it.wait_until_exact();
        wait_until_credit_flows(&it.cluster);
    }

    scope(|threads| {
        threads.spawn(|| it.db.sql("BEGIN; SELECT id FROM users FOR UPDATE; DO SLEEP(25)"));
        it.under_load(|| wait_for_error(&it.cluster, "credit_delayed", "locked"));
    });
    it.wait_until_exact();
    wait_until_credit_flows(&it.cluster);

    it.db.kill();
    it.transfer();
    let cause = wait_for_error(&it.cluster, "credit_delayed", "the oldest unwritten credit is up to");
    assert!(!cause.contains("years"), "{cause}");
    assert!(it.cluster.metric(NODES[1], "tidings_unit3d_unwritten_age_seconds", &[]) > 0.0);
    it.db.start(&it.cluster.network);
    it.wait_until_exact();
    wait_until_credit_flows(&it.cluster);

    for node in NODES {
        it.cluster.relaunch(node, &["unit3d.database_url_file=".into(), "unit3d.api_key_file=".into()]);
        it.cluster.wait_ready();
    }
    wait_for_error(&it.cluster, "credit_delayed", "no node is keeping");
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn ordinary_changes_on_the_site_hold_nothing() {
    let it = Fixture::start();
    it.under_load(|| {
        it.db.wait_for("SELECT MIN(tidings_volume) > 0 FROM users", "1");
        for change in [
            "ALTER TABLE users ADD note INT NULL; ALTER TABLE history FORCE; OPTIMIZE TABLE peers, torrents",
            "UPDATE users SET username = CONCAT('re', username), created_at = '2021-01-01'",
            "UPDATE users SET uploaded = uploaded - 1000",
            "UPDATE users SET uploaded = uploaded + 1000",
            "SET GLOBAL time_zone = '+03:00'",
            "DELETE FROM peers",
            "UPDATE torrents SET deleted_at = NOW()",
            "UPDATE torrents SET deleted_at = NULL",
        ] {
            wait_for_ok("the change is no victim of a deadlock", || it.db.try_sql(change));
            sleep(flush_interval() * 3);
        }
    });
    it.wait_until_exact();

    let huge = format!("&peer_id=-qB5000-000000000000&downloaded={}&left=1", 1_u64 << 62);
    for _ in 0..5 {
        for rest in ["&peer_id=-qB5000-000000000000&left=1&event=started", &huge, &format!("{huge}&event=stopped")] {
            assert_eq!(it.cluster.failure(NODES[0], &target(&passkey(1), 1, rest)), None);
        }
    }
    it.db.wait_for(
        "SELECT tidings_downloaded > POW(2, 63), downloaded FROM users WHERE id = 1",
        &format!("1 {}", i64::MAX),
    );
    let delete = "DELETE FROM history; DELETE FROM peers; UPDATE torrents SET deleted_at = NOW() WHERE id = 1";
    wait_for_ok("the change is no victim of a deadlock", || it.db.try_sql(delete));
    let before = it.db.sql("SELECT uploaded FROM users WHERE id = 2");
    sleep(flush_interval() * 3);
    it.transfer();
    wait_for("credit still flows", || (it.db.sql("SELECT uploaded FROM users WHERE id = 2") != before).then_some(()));
    wait_until_credit_flows(&it.cluster);
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn times_in_the_future_hold_the_writer_until_the_zone_is_named() {
    // The rows are true instants, as UNIT3D-Announce writes them.
    let mut it = Fixture::start_after("SET GLOBAL time_zone = '+02:00'");
    it.transfer();
    let cause = wait_for_error(&it.cluster, "credit_held", "times in the future");
    assert!(try_reconcile(&it.cluster, NODES[0]).unwrap_err().contains("times in the future"));

    let (_, advice) = cause.split_once("add ?").unwrap();
    let [url, _] = it.db.settings(it.db.addr);
    let (_, path) = url.split_once('=').unwrap();
    let url = std::fs::read_to_string(path).unwrap();
    std::fs::write(path, format!("{}&{}", url.trim(), advice.split(' ').next().unwrap())).unwrap();
    for node in NODES {
        it.cluster.relaunch(node, &[]);
        it.cluster.wait_ready();
    }
    it.reconcile();
    it.wait_until_exact();
}

#[test]
#[ignore = "needs curl, mariadbd, mariadb, mariadb-dump, mariadb-install-db"]
fn members_go_on_earning_after_the_cluster_is_restored() {
    const GB: u64 = 1_000_000_000;
    let network = Network::loopback();
    let db = Database::create(&network, USERS, TORRENTS);
    let node = NODES[0];
    let mut cluster = start_cluster(network, &db, &[node]);
    let announce = |cluster: &Cluster, user: u32, client: u8, event: &str, gigabytes: u64| {
        let rest = format!("&peer_id=-qB5000-00000000000{client}&event={event}&uploaded={}", gigabytes * GB);
        assert_eq!(cluster.failure(node, &target(&passkey(user), 1, &rest)), None);
    };
    let wait_for_totals = |gigabytes: u64| {
        db.wait_for(
            "SELECT MIN(uploaded), MAX(uploaded) FROM users WHERE id <= 3",
            &format!("{0} {0}", gigabytes * GB),
        );
    };
    for user in 1..=3 {
        announce(&cluster, user, 1, "started", 0);
        announce(&cluster, user, 1, "", 3);
    }
    wait_for_totals(3);
    let backup = cluster.dir.path().join("tidings.backup");
    cluster.try_run(node, &format!("cluster backup {}", backup.display()), "").unwrap();

    // The first client stops before the loss, the second runs through it, and the third is replaced by another.
    announce(&cluster, 1, 1, "stopped", 10);
    announce(&cluster, 2, 1, "", 10);
    announce(&cluster, 3, 1, "stopped", 8);
    announce(&cluster, 3, 2, "started", 0);
    announce(&cluster, 3, 2, "", 2);
    wait_for_totals(10);
    cluster.signal(node, Signal::KILL);
    std::fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    let mut restore = tidings_testkit::binary::command(None);
    restore.env("TIDINGS_NODE__DATA_DIR", cluster.data_dir(node)).env("TIDINGS_PRIVATE__ENABLED", "true");
    assert!(restore.args(["cluster", "restore"]).arg(&backup).output().unwrap().status.success());
    cluster.launch_nodes(&[node]);

    announce(&cluster, 1, 2, "started", 0);
    announce(&cluster, 1, 2, "", 8);
    announce(&cluster, 2, 1, "", 18);
    announce(&cluster, 3, 2, "", 10);
    wait_for_totals(18);
    assert_eq!(try_reconcile(&cluster, node).unwrap(), r#"{"corrected_torrents":0,"corrected_users":0}"#);
    announce(&cluster, 1, 2, "", 9);
    announce(&cluster, 2, 1, "", 19);
    announce(&cluster, 3, 2, "", 11);
    wait_for_totals(19);
}
