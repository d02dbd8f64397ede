//! The UNIT3D adapter: the site's API, its rules and its tables.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::database::{API_KEY, Database, PASSWORD};
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

use super::{info_hash, passkey, target, text_field};

struct Fixture {
    cluster: Cluster,
    db: Database,
}

impl Fixture {
    /// Runs `sql` on a site with nine users and nine torrents, then starts a node.
    fn start(sql: &str, settings: &[&str]) -> Self {
        let network = Network::loopback();
        let db = Database::create(&network, 9, 9);
        db.sql(sql);
        let [url, key] = db.settings(db.addr);
        let cluster =
            Cluster::private(network, &["eu-1"], &[&[&url, &key, "unit3d.flush_interval=200ms"], settings].concat());
        cluster.wait_for_access("eu-1", &passkey(1), 1);
        Self { cluster, db }
    }

    fn api(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let line = format!("{method} /announce/{API_KEY}/{path}");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply = http::submit(self.cluster.announce("eu-1"), &line, "", &body);
        (reply.status, reply.json())
    }

    /// Returns the failure reason or the warning, if any.
    fn announce(&self, user: u32, torrent: u32, rest: &str) -> String {
        let body = self.cluster.request("eu-1", &target(&passkey(user), torrent, rest)).body;
        text_field(&body, "failure reason").or_else(|| text_field(&body, "warning message")).unwrap_or_default()
    }

    /// Uploads and downloads 1,000 bytes.
    #[track_caller]
    fn transfer(&self, user: u32, torrent: u32) {
        for rest in ["&event=started&left=1000", "&uploaded=1000&downloaded=1000"] {
            assert_eq!(self.announce(user, torrent, rest), "");
        }
    }
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn credit_follows_the_rules_of_the_site() {
    let it = Fixture::start(
        "INSERT INTO `groups` VALUES (2, 'vip', NULL, 1, 1, 1), (3, 'banned', NULL, 0, 0, 0), (4, 'new', 1, 0, 0, 0);
         UPDATE users SET group_id = id WHERE id <= 4; UPDATE users SET is_donor = 1 WHERE id IN (5, 6);
         UPDATE users SET is_lifetime = 1 WHERE id = 6; UPDATE users SET can_download = 0 WHERE id = 7;
         INSERT INTO personal_freeleeches VALUES (8); UPDATE users SET deleted_at = NOW() WHERE id = 9;
         UPDATE torrents SET free = 25, doubleup = 1 WHERE id = 2; INSERT INTO featured_torrents VALUES (3);
         INSERT INTO freeleech_tokens VALUES (1, 4); UPDATE torrents SET status = 0 WHERE id = 5;
         UPDATE torrents SET deleted_at = NOW() WHERE id = 6; UPDATE torrents SET status = 2 WHERE id = 7;
         UPDATE torrents SET info_hash = UNHEX(SHA1(7)) WHERE id IN (8, 9); INSERT INTO blacklist_clients VALUES ('-XX'), (NULL)",
        &["unit3d.donors={ regular = { upload_factor = 150 }, lifetime = { download_factor = 50 } }"],
    );
    for (user, torrent) in [(1, 1), (1, 2), (1, 3), (1, 4), (1, 7), (2, 1), (5, 1), (6, 1), (8, 1)] {
        it.transfer(user, torrent);
    }
    it.db.wait_for(
        "SELECT user_id, torrent_id, uploaded, downloaded, immune FROM history WHERE actual_uploaded = 1000 AND \
         actual_downloaded = 1000 AND client_uploaded = 1000 AND seeder AND active AND completed_at AND agent = 'Deluge'",
        "1 1 1000 1000 0\n1 2 2000 750 0\n1 3 2000 0 0\n1 4 1000 0 0\n1 8 1000 1000 0\n2 1 2000 0 1\n5 1 1500 1000 0\n\
         6 1 1000 500 0\n8 1 1000 0 0",
    );
    assert_eq!(it.db.sql("SELECT uploaded, downloaded FROM users WHERE id = 1"), "7000 2750");
    assert_eq!(it.db.sql("SELECT seeders, leechers, times_completed FROM torrents WHERE id = 1"), "5 0 5");
    it.announce(8, 1, "&uploaded=1500&downloaded=1000&event=stopped");
    it.db.wait_for(
        "SELECT seeders, balance, active FROM torrents JOIN history ON id = torrent_id WHERE user_id = 8",
        "4 500 0",
    );

    for (user, torrent, rest, reason) in [
        (3, 1, "", "is disabled"),
        (7, 1, "&left=1", "not download"),
        (9, 1, "", "does not know your passkey"),
        (1, 5, "", "awaiting moderation"),
        (1, 6, "", "unregistered torrent"),
        (1, 1, "&peer_id=-XX0001-0123456789ab", "BitTorrent client"),
        (1, 1, "&port=8080", "your port"),
    ] {
        assert!(it.announce(user, torrent, rest).contains(reason), "{reason}");
    }
    it.db.wait_for("SELECT user_id FROM unregistered_info_hashes WHERE info_hash = UNHEX(SHA1(6))", "1");

    // A twin or a retry gets peers, and a second download waits for the only slot.
    for _ in 0..2 {
        assert!(
            !http::compact_peers(&it.cluster.request("eu-1", &target(&passkey(4), 1, "&left=9&port=50000"))).is_empty()
        );
    }
    it.db.wait_for("SELECT leechers FROM torrents WHERE id = 1", "1");
    assert!(it.announce(4, 2, "&left=9").contains("download slots"));
    it.db.wait_for("SELECT visible FROM peers WHERE user_id = 4 AND torrent_id = 2", "0");
    it.announce(4, 1, "&left=9&port=50000&event=stopped");
    assert_eq!(it.announce(4, 2, "&left=9"), "");

    it.db.sql("UPDATE peers SET updated_at = NOW() - INTERVAL 3 HOUR");
    it.db.wait_for("SELECT SUM(seeders) FROM torrents", "0");
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn donors_keep_the_benefits_of_the_built_in_tracker() {
    let it = Fixture::start("UPDATE users SET is_donor = id > 1, is_lifetime = id = 3", &[]);
    for user in 1..=3 {
        it.transfer(user, 1);
    }
    it.db.wait_for(
        "SELECT uploaded, downloaded, immune FROM history ORDER BY user_id",
        "1000 1000 0\n1000 0 1\n1000 0 1",
    );
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn history_rises_and_falls_from_what_the_site_has() {
    let it = Fixture::start("SELECT 1", &[]);
    let history = "SELECT uploaded, downloaded, actual_downloaded FROM history";
    it.announce(1, 1, "&event=started&left=9000");
    it.announce(1, 1, "&uploaded=100&downloaded=1000&left=8000");
    it.db.wait_for(history, "100 1000 1000");

    it.db.sql("UPDATE history SET uploaded = uploaded + 7, downloaded = 200");
    it.announce(1, 1, "&uploaded=150&downloaded=700&corrupt=300&left=8300");
    it.db.wait_for(history, "157 0 700");

    it.db.sql(&format!("UPDATE history SET uploaded = {}", u64::MAX));
    it.announce(1, 1, "&uploaded=160&downloaded=1200&corrupt=300&left=7800");
    it.db.wait_for(history, &format!("{} 500 1200", i64::MAX));
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn additional_columns_of_a_site_do_not_disturb_credit() {
    let names = ["volume", "latest", "announced", "raw_uploaded", "own_peers", "is_immune", "seeding", "torrent_id"];
    let columns = names.map(|name| format!("ADD {name} INT NULL")).join(", ");
    let it = Fixture::start(&format!("ALTER TABLE torrents {columns}"), &[]);
    assert_eq!(it.announce(1, 1, "&uploaded=0&left=0"), "");
    assert_eq!(it.announce(1, 1, "&uploaded=700&left=0"), "");
    it.db.wait_for(
        "SELECT actual_uploaded, seeders FROM history JOIN torrents ON torrents.id = history.torrent_id",
        "700 1",
    );
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn transaction_is_repeated_after_a_deadlock() {
    // The first attempt of each connection fails.
    let trigger = "\nDELIMITER //\n\
                   CREATE TRIGGER deadlock BEFORE INSERT ON history FOR EACH ROW IF @has_failed IS NULL THEN \
                       SET @has_failed = 1; SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213; \
                   END IF//";
    let it = Fixture::start(trigger, &[]);
    assert_eq!(it.announce(1, 1, "&uploaded=0&left=0"), "");
    assert_eq!(it.announce(1, 1, "&uploaded=700&left=0"), "");
    it.db.wait_for("SELECT actual_uploaded FROM history", "700");
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn next_announce_corrects_whichever_column_differs() {
    let it = Fixture::start("SELECT 1", &[]);
    let rows = "SELECT HEX(ip), port, peers.agent, `left`, peers.seeder, peers.active, visible, history.agent, \
                history.seeder, history.active FROM peers JOIN history USING (user_id, torrent_id)";
    let announce = |uploaded: u64| {
        assert_eq!(it.announce(1, 1, &format!("&uploaded={uploaded}&left={}", i64::MAX)), "");
        it.db.wait_for("SELECT uploaded FROM peers", &uploaded.to_string());
    };
    announce(0);
    let expected = it.db.sql(rows);
    assert!(expected.ends_with(&format!("Deluge {} 0 1 1 Deluge 0 1", i64::MAX)), "{expected}");
    let changes = [
        "UPDATE peers SET ip = ''",
        "UPDATE peers SET ip = 'abcd', port = 1",
        "UPDATE peers SET agent = 'deluge', `left` = 0",
        "UPDATE peers SET seeder = 1, visible = 0",
        "UPDATE peers SET active = 0",
        "DELETE FROM peers",
        "UPDATE history SET agent = '', seeder = 1, active = 0",
    ];
    for (uploaded, change) in (1..).zip(changes) {
        it.db.sql(change);
        announce(uploaded);
        assert_eq!(it.db.sql(rows), expected, "{change}");
    }
    assert_eq!(it.db.sql("SELECT uploaded FROM history"), changes.len().to_string());
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn torrent_is_updated_whenever_its_counts_change() {
    let it = Fixture::start("SELECT 1", &[]);
    let updated = "SELECT id, seeders, leechers FROM torrents WHERE updated_at IS NOT NULL";
    for (rest, row) in
        [("&left=1", "1 0 1"), ("&left=1&event=stopped", "1 0 0"), ("&peer_id=-qB5000-another-seed", "1 1 0")]
    {
        it.announce(1, 1, rest);
        it.db.wait_for(updated, row);
        it.db.sql("UPDATE torrents SET updated_at = NULL");
    }
    it.db.sql("UPDATE peers SET updated_at = NOW() - INTERVAL 3 HOUR");
    it.db.wait_for(updated, "1 0 0");
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn api_answers_only_the_networks_of_the_site() {
    for (proxies, cases) in [
        ("[]", [("", 200), ("x-forwarded-for: 192.0.2.1", 403), ("x-real-ip: 10.0.0.1", 403), ("forwarded: x", 403)]),
        (
            "['127.0.0.0/8']",
            [
                ("x-forwarded-for: 10.0.0.1", 200),
                ("x-forwarded-for: 10.0.0.1, 192.0.2.1", 403),
                ("x-forwarded-for: unknown", 403),
                ("x-real-ip: 192.0.2.1", 403),
            ],
        ),
    ] {
        let it = Fixture::start("SELECT 1", &[&format!("announce.trusted_proxies={proxies}")]);
        assert_eq!(it.api("GET", "users/1", &Value::Null).0, 200);
        for (header, status) in cases {
            let headers = if header.is_empty() { String::new() } else { format!("{header}\r\n") };
            let reply = http::get_with(it.cluster.announce("eu-1"), &format!("/announce/{API_KEY}/users/1"), &headers);
            assert_eq!(reply.status, status, "{proxies} {header}");
            assert_eq!(reply.contains(passkey(1).as_bytes()), status == 200);
        }
    }
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn emptied_table_is_held_until_it_is_refilled_or_released() {
    let it = Fixture::start("SELECT 1", &["unit3d.sync_interval=1s"]);
    let status = || it.cluster.get("eu-1", "/api/v1/cluster").unwrap();
    for table in ["torrents", "users", "groups"] {
        it.db.sql(&format!(
            "SET foreign_key_checks = 0; CREATE TABLE saved_{table} SELECT * FROM `{table}`; DELETE FROM `{table}`"
        ));
        wait_until("the reread is held", || status().contains(&format!("{table}, so eu-1 does not apply")));
        assert!(it.cluster.try_run("eu-1", "status", "").is_err());
        assert_eq!(it.announce(1, 1, ""), "", "{table}");
        it.db.sql(&format!("INSERT INTO `{table}` SELECT * FROM saved_{table}"));
    }
    wait_until("the reread is applied", || !status().contains("reread_held"));

    it.db.sql("UPDATE torrents SET deleted_at = NOW()");
    wait_until("the reread is held", || status().contains("reread_held"));
    assert_eq!(it.announce(1, 1, ""), "");
    assert_eq!(it.api("POST", "reread", &Value::Null).0, 200);
    assert_eq!(it.announce(1, 1, ""), "unregistered torrent");
    wait_until("the condition has ended", || !status().contains("reread_held"));

    it.db.sql("SET foreign_key_checks = 0; DELETE FROM users; UPDATE torrents SET deleted_at = NULL");
    wait_until("a torrent returns although the reread is held", || it.announce(1, 1, "").is_empty());
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn node_is_starting_until_it_has_read_the_database() {
    let network = Network::loopback();
    let mut db = Database::create(&network, 1, 1);
    db.kill();
    let [url, key] = db.settings(db.addr);
    let mut cluster = Cluster::private(network, &[], &[&url, &key]);
    cluster.launch("eu-1", &[]);
    wait_until("the node names the cause", || {
        cluster.get("eu-1", "/api/v1/cluster").is_some_and(|it| it.contains("from the UNIT3D database"))
    });
    let report = cluster.report("eu-1", "/readyz");
    assert_eq!(report["ready"], false);
    assert!(cluster.failure("eu-1", &target(&passkey(1), 1, "")).unwrap().contains("the tracker is starting"));
    db.start(&cluster.network);
    cluster.wait_ready();
    assert_eq!(cluster.failure("eu-1", &target(&passkey(1), 1, "")), None);
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn api_has_the_routes_and_types_that_the_site_expects() {
    let it = Fixture::start("SELECT 1", &[]);
    assert_eq!(it.cluster.request("eu-1", "/announce/health/ping").text(), "PONG");
    assert_eq!(http::get(it.cluster.announce("eu-1"), &format!("/announce/{}/stats", passkey(1))).status, 404);
    let call = |method, path, body: Value| assert_eq!(it.api(method, path, &body).0, 200, "{method} {path} {body}");
    let hash = hex::encode(info_hash(10));
    let torrent = json!({ "id": 10, "status": 1, "info_hash": hash, "is_deleted": false, "seeders": 0, "leechers": 0,
        "times_completed": 0, "download_factor": 50, "upload_factor": 100 });
    let user = |group: u32, new: Value| {
        json!({ "id": 2, "group_id": group, "passkey": passkey(2), "new_passkey": new, "can_download": true,
            "is_donor": false, "is_lifetime": false, "num_seeding": 0, "num_leeching": 0 })
    };
    it.db.sql("INSERT INTO torrents (id, info_hash) VALUES (10, UNHEX(SHA1(10))); INSERT INTO blacklist_clients VALUES ('-XX')");
    call("PUT", "torrents", torrent);
    call(
        "PUT",
        "groups",
        json!({ "id": 5, "slug": "vip", "download_slots": null, "is_immune": false, "is_freeleech": false, "is_double_upload": true }),
    );
    call("PUT", "users", user(5, passkey(20).into()));
    call("PUT", "freeleech-tokens", json!({ "user_id": 3, "torrent_id": 10 }));
    call("PUT", "personal-freeleech", json!({ "user_id": 4 }));
    call("PUT", "featured-torrents", json!({ "torrent_id": 1 }));
    call("PUT", "blacklisted-agents", json!({ "peer_id_prefix": "The name of a client" }));
    assert!(it.announce(2, 10, "").contains("does not know your passkey"));
    for (user, torrent) in [(20, 10), (3, 10), (4, 10), (5, 1)] {
        it.transfer(user, torrent);
    }
    call("DELETE", "personal-freeleech", json!({ "user_id": 4 }));
    call("DELETE", "featured-torrents", json!({ "torrent_id": 1 }));
    it.transfer(4, 1);
    it.db.wait_for(
        "SELECT uploaded, downloaded FROM users WHERE id BETWEEN 2 AND 5",
        "2000 500\n1000 0\n2000 1000\n2000 0",
    );
    wait_until("the client is banned", || {
        it.announce(1, 1, "&peer_id=-XX0001-0123456789ab").contains("BitTorrent client")
    });

    let (_, stats) = it.api("GET", "stats", &Value::Null);
    assert!(
        stats.as_object().unwrap().len() == 13 && stats.as_object().unwrap().values().all(Value::is_f64),
        "{stats}"
    );
    assert!(
        ["last_request_at", "requests_per_1s", "announce_responses_per_7200s"].iter().all(|name| stats[name].is_f64())
    );
    let (_, found) = it.api("GET", "torrents/10", &Value::Null);
    let peer = &found["peers"][format!("3-{}", hex::encode("-qB5000-0123456789ab"))];
    assert_eq!(
        (&found["status"], &found["seeders"], &found["is_deleted"]),
        (&json!("Approved"), &json!(3), &json!(false))
    );
    assert!(
        peer["ip_address"].is_string()
            && peer["updated_at"].is_u64()
            && peer["is_seeder"] == true
            && peer["torrent_id"] == 10,
        "{found}"
    );
    let (_, found) = it.api("GET", "users/4", &Value::Null);
    assert!(
        found["passkey"] == passkey(4)
            && found["num_seeding"] == 2
            && found["receive_seed_list_rates"]["rates"].is_array()
    );

    for _ in 0..2 {
        call("DELETE", "torrents", json!({ "id": 10, "info_hash": hash }));
    }
    call("DELETE", "users", json!({ "id": 3, "passkey": passkey(3) }));
    call("DELETE", "groups", json!({ "id": 5 }));
    for (user, torrent, reason) in
        [(1, 10, "does not know this torrent"), (3, 1, "does not know your passkey"), (20, 1, "is disabled")]
    {
        assert!(it.announce(user, torrent, "").contains(reason), "{reason}");
    }
    for (method, path, body, status) in [
        ("PUT", "torrents", json!({ "id": 10, "info_hash": "short" }), 400),
        ("PUT", "users", user(1, "short".into()), 400),
        ("PUT", "personal-freeleech", json!({ "user_id": 0 }), 400),
        ("GET", "users/99", Value::Null, 404),
        ("GET", "torrents/x", Value::Null, 404),
    ] {
        assert_eq!(it.api(method, path, &body).0, status, "{method} {path} {body}");
    }
    assert!(
        it.cluster.try_run("eu-1", "private user add ann", "").unwrap_err().contains("make the change on the site")
    );
    assert!([API_KEY, PASSWORD].iter().all(|secret| !it.cluster.log("eu-1").contains(secret)));
}

#[test]
#[ignore = "needs mariadbd, mariadb, mariadb-install-db"]
fn takeover_orphans_and_a_lost_ledger_leave_totals_intact() {
    let mut it = Fixture::start(
        "UPDATE users SET uploaded = 5000; ALTER TABLE history ADD CHECK (user_id != 3);
         INSERT INTO peers SELECT id, 1, '-qB5000-0123456789ab', 'abcd', 51413, 'old', 700, 0, 0, 1, 1, 1, 0, NOW(), \
         NOW() - INTERVAL 600 SECOND FROM users WHERE id IN (1, 5)",
        &["unit3d.sync_interval=1s"],
    );
    it.db.sql("DELETE FROM users WHERE id = 2");
    it.db.kill();
    for user in [2, 3, 4] {
        it.transfer(user, 1);
    }
    for (user, rest) in [(1, "&uploaded=900"), (1, "&uploaded=950"), (5, "&uploaded=100")] {
        assert_eq!(it.announce(user, 1, rest), "");
    }
    it.db.start(&it.cluster.network);
    let totals = "SELECT GROUP_CONCAT(uploaded ORDER BY id) FROM users WHERE id <= 5";
    it.db.wait_for(totals, "5250,5000,6000,5000");
    assert_eq!(it.db.sql("SELECT seedtime BETWEEN 600 AND 700 FROM history WHERE user_id = 1"), "1");
    for outcome in ["orphaned", "rejected"] {
        wait_until(outcome, || it.cluster.metric("eu-1", "tidings_unit3d_accounts_total", &[outcome]) > 0.0);
    }
    it.db.sql("UPDATE users SET uploaded = uploaded - 5000 WHERE id = 1; UPDATE users SET passkey = LPAD(60, 32, 0) WHERE id = 6");
    it.announce(1, 1, "&uploaded=960");
    it.db.wait_for(totals, "260,5000,6000,5000");
    it.cluster.wait_for_access("eu-1", &passkey(60), 1);

    it.cluster.signal("eu-1", Signal::KILL);
    fs::remove_dir_all(it.cluster.dir.path().join("eu-1")).unwrap();
    it.cluster.launch("eu-1", &[]);
    wait_until("the node refuses to write", || it.cluster.log("eu-1").contains("this one has lost its data"));
    it.cluster.wait_for_access("eu-1", &passkey(1), 1);
    it.announce(1, 1, "&uploaded=1000");
    wait_until("the old lease has expired", || it.api("POST", "reconcile", &Value::Null).0 == 200);
    it.db.wait_for(totals, "300,5000,6000,5000");
}
