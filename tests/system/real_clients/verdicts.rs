//! What the programs that act on a refusal do with those of a private tracker.

use std::fs;
use std::net::IpAddr;
use std::process::Command;

use tidings_protocol::TrackerMessage;
use tidings_testkit::cleaners::{self, Meaning, Rule};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::database::{API_KEY, Database};
use tidings_testkit::figures::Figures;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::process::Run;
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::wait::wait_until;

use super::client::Client::Transmission4;
use crate::private::{passkey, target};

#[test]
#[ignore = "acceptance"]
fn transmission_4_keeps_seeding_while_a_verdict_is_in_doubt() {
    let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
    let db = Database::create(&network, 3, 1);
    let [late, returning] = [(); 2].map(|()| Torrent::new("", true));
    let insert = |id, torrent: &Torrent, deleted_at| {
        let info_hash = hex::encode(torrent.info_hash);
        db.sql(&format!(
            "REPLACE INTO torrents (id, info_hash, deleted_at) VALUES ({id}, X'{info_hash}', {deleted_at})"
        ));
    };
    insert(3, &returning, "NOW()");
    let settings = [
        "announce.interval=10s",
        "announce.min_interval=5s",
        "unit3d.sync_interval=1s",
        "unit3d.api_networks=['10.0.0.0/8']",
    ];
    let mut cluster = Cluster::private(network, &[], &settings);
    cluster.launch("eu-1", &db.settings(db.addr));
    cluster.wait_ready();
    cluster.launch("us-1", &[]);
    cluster.wait_ready();
    cluster.wait_for_access("us-1", &passkey(1), 1);

    let namespaces = cluster.network.namespaces();
    let seed = |user: u32, torrent: &Torrent| {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(torrent::NAME), &torrent.content).unwrap();
        torrent.write_for(
            &format!("http://{}/announce/{}", cluster.announce("us-1"), passkey(user)),
            &dir.path().join("it.torrent"),
        );
        let address = (IpAddr::from(cluster.network.ip("us-1")), 50_000 + 2 * user as u16);
        let client = Transmission4.start(namespaces.region("us"), dir.path(), dir.path(), address);
        wait_until("the client is refused", || client.log().contains("does not know this torrent"));
        (client, dir)
    };
    let register = |id, torrent: &Torrent| {
        insert(id, torrent, "NULL");
        let info_hash = hex::encode(torrent.info_hash);
        let body =
            format!(r#"{{"id":{id},"status":1,"info_hash":"{info_hash}","download_factor":100,"upload_factor":100}}"#);
        let put = |addr| http::submit(addr, &format!("PUT /announce/{API_KEY}/torrents"), "", &body);
        assert_eq!(cluster.at("eu-1", put).status, 200);
    };
    let figures = Figures::default();

    let _first = seed(2, &late);
    register(2, &late);
    db.wait_for("SELECT seeders FROM torrents WHERE id = 2", "1");
    figures.note("late registration", "seeding");

    let refusal = || {
        cluster.failure("us-1", &target(&passkey(1), 1, &format!("&info_hash={}", http::escaped(&returning.info_hash))))
    };
    wait_until("the torrent is known to be deleted", || refusal().as_deref() == Some("unregistered torrent"));
    namespaces.isolate("us");
    wait_until("the node is cut off", || refusal().as_deref() != Some("unregistered torrent"));
    register(3, &returning);
    let _second = seed(3, &returning);
    namespaces.heal();
    db.wait_for("SELECT COUNT(*) FROM peers WHERE user_id = 3 AND active", "1");
    figures.note("a torrent returns while the node is cut off", "seeding");

    db.sql("SET foreign_key_checks = 0; CREATE TABLE saved SELECT * FROM torrents; DELETE FROM torrents");
    wait_until("the reread is held", || cluster.get("eu-1", "/api/v1/cluster").unwrap().contains("reread_held"));
    let seed_seconds =
        |user| cluster.json("eu-1", &format!("private user show {user}"))["totals"]["seed_seconds"].as_u64().unwrap();
    for user in [2, 3] {
        let before = seed_seconds(user);
        wait_until("the client keeps announcing", || seed_seconds(user) >= before + 15);
    }
    db.sql("INSERT INTO torrents SELECT * FROM saved; UPDATE peers SET active = FALSE");
    db.wait_for("SELECT COUNT(*) FROM peers WHERE user_id > 1 AND active", "2");
    figures.note("emptied table", "seeding");
}

#[test]
#[ignore = "acceptance"]
fn qbit_manage_deletes_only_a_deleted_torrent() {
    let output = Command::new("qbit_manage_python")
        .args(["-c", include_str!("qbit_manage_matcher.py")])
        .args(TrackerMessage::ALL.iter().map(|message| message.text()))
        .succeed();
    let lines = |prefix| output.lines().filter_map(|line| line.strip_prefix(prefix)).collect::<Vec<_>>();
    assert_eq!(lines("deletes "), ["unregistered torrent"]);
    assert_eq!(lines("keeps ").len(), TrackerMessage::ALL.len() - 1);

    let rules = cleaners::rules();
    let is_its_rule = |rule: &&Rule| rule.tool.starts_with("qbit_manage") && rule.meaning == Meaning::RemovedTorrent;
    assert_eq!(rules.iter().find(is_its_rule).unwrap().words, lines("word "), "cleaners.md is out of date");
    Figures::default().note("messages that make it delete a torrent", format!("1 of {}", TrackerMessage::ALL.len()));
}
