//! A closed or private tracker tells readers without a token no hash, name, user or reason.

use std::fs;

use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::cluster::private::{info_hash, passkey};
use tidings_testkit::http::{self, escaped};
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_until;

const NODES: [&str; 2] = ["eu-1", "us-1"];
const NAME: &str = "planted-name";
const USER: &str = "planted-user";
const USER_IDS: [u32; 2] = [1_987_654_321, 1_876_543_219];
const AUTHOR: &str = "planted-author";
const REASON: &str = "planted-reason";

fn hash() -> String {
    hex::encode(info_hash(1))
}

/// Starts two nodes, and gives them all secrets and each condition that can quote one. Returns the names of those.
fn plant(is_private: bool) -> (Cluster, Vec<&'static str>) {
    let settings = ["announce.trusted_proxies=['127.0.0.0/8']"];
    let mut cluster = if is_private {
        Cluster::private(Network::loopback(), &NODES, &settings)
    } else {
        let mut cluster =
            Cluster::new(Network::loopback(), &[settings[0], "acl.mode=allow", "announce.public_stats=true"]);
        cluster.launch_nodes(&NODES);
        cluster
    };
    let mut conditions = vec!["startup_warning", "reload_pending", "hidden_seeder", "emergency_mode"];

    // While only one node runs at a time, each can give the same name to another user.
    let add_user = |cluster: &Cluster, node, id: u32| {
        let user = format!(r#"{{"id": {id}, "name": "{USER}", "passkey": "{}"}}"#, passkey(id));
        cluster.try_run(node, "private user import -", &user).unwrap();
    };
    cluster.stop("us-1");
    if is_private {
        add_user(&cluster, "eu-1", USER_IDS[0]);
        cluster.stop("eu-1");
    }
    // What follows a carriage return is quoted in a warning, and an invalid line in the error of a reload.
    let list = cluster.dir.path().join("blocked.txt");
    fs::write(&list, format!("203.0.113.1\r{NAME} {}\n", hash())).unwrap();
    cluster.launch("us-1", &[format!("acl.blocked_networks_file={}", list.display())]);
    if is_private {
        cluster.wait_for_readyz("us-1");
        add_user(&cluster, "us-1", USER_IDS[1]);
        cluster.launch("eu-1", &[]);
        conditions.push("duplicate_name");
    }
    cluster.wait_ready();
    fs::write(&list, format!("203.0.113.1\n{NAME} {}\n", hash())).unwrap();
    cluster.signal("us-1", Signal::HUP);

    let magnet = format!("magnet:?xt=urn:btih:{}&dn={NAME}", hash());
    let note = format!("--by {AUTHOR} --reason {REASON}");
    for command in [
        if is_private {
            format!("private torrent add {magnet}")
        } else {
            format!("acl add allowed-torrents {magnet} {note}")
        },
        format!("acl add blocked-networks 203.0.113.128/25 {note}"),
        format!("config set announce.max_numwant=70 {note}"),
        format!("cluster emergency start --for 10m {note}"),
    ] {
        cluster.try_run("eu-1", &command, "").unwrap();
    }

    let path = if is_private { format!("/announce/{}", passkey(USER_IDS[0])) } else { "/announce".to_owned() };
    let announce = |client: &str, port: u16, left: u32| {
        let peer = format!("peer_id=-qB5000-0123456{port:05}&port={port}&uploaded=0&downloaded=0&left={left}");
        cluster.request_from(client, "eu-1", &format!("{path}?info_hash={}&{peer}", escaped(&info_hash(1))))
    };
    wait_until("the seeder is served", || announce("192.168.1.5", 7001, 0).is_served());
    assert!(announce("198.51.100.7", 7002, 100).is_served());
    (cluster, conditions)
}

/// Returns every path of the admin port, with the planted hash or user where it takes one.
fn admin_paths(cluster: &Cluster) -> Vec<String> {
    let pages =
        ["/", "/healthz", "/readyz", "/metrics", "/runbook", "/console/", "/console/torrents", "/console/users"];
    let mut paths = Vec::from(pages.map(String::from));
    for path in cluster.report("eu-1", "/api/v1/openapi.json")["paths"].as_object().unwrap().keys() {
        let path = path.replace("{info_hash}", &hash()).replace("{info_hashes}", &hash()).replace("{user}", USER);
        paths.push(path.replace("{name}", "allowed-torrents").replace("{id}", "eu-1"));
    }
    paths
}

fn search_open_paths(is_private: bool) {
    let (cluster, conditions) = plant(is_private);
    let mut secrets = vec![hash()[..12].to_owned(), NAME.to_owned(), AUTHOR.to_owned(), REASON.to_owned()];
    if is_private {
        secrets.extend(USER_IDS.map(|id| id.to_string()));
    }
    // The secrets are there to be found, and a token shows them.
    let token = http::authorization(&cluster.data_dir("eu-1"));
    let read = |path| http::get_with(cluster.admin("eu-1"), path, &token).text();
    wait_until("all conditions are raised and quote their secrets", || {
        let text = read("/api/v1/nodes") + &read("/api/v1/emergency");
        let is_complete = text.contains("the last reload failed") && conditions.iter().all(|name| text.contains(name));
        is_complete && secrets.iter().all(|secret| text.contains(secret))
    });
    secrets.push(USER.to_owned());

    let mut leaks = Vec::new();
    for node in NODES {
        let admin = admin_paths(&cluster).into_iter().map(|path| (cluster.admin(node), path));
        let public = ["/", "/stats", "/stats.json", "/scrape"].map(|path| (cluster.announce(node), path.to_owned()));
        for (addr, path) in admin.chain(public) {
            let reply = http::get(addr, &path);
            let found = secrets.iter().filter(|secret| reply.contains(secret.as_bytes()));
            leaks.extend(found.map(|secret| format!("{node} shows {secret} at {path}")));
            assert!(!reply.contains(&info_hash(1)), "{node} shows the hash at {path}");
        }
    }
    assert!(leaks.is_empty(), "{leaks:#?}");
    // Monitoring still learns which conditions there are.
    let nodes = http::get(cluster.admin("eu-1"), "/api/v1/nodes").text();
    assert!(conditions.iter().all(|name| nodes.contains(name)), "{nodes}");
}

#[test]
#[ignore = "slow"]
fn no_hash_name_user_or_reason_is_shown_without_a_token() {
    std::thread::scope(|scope| {
        for is_private in [false, true] {
            scope.spawn(move || search_open_paths(is_private));
        }
    });
}
