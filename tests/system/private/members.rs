//! Members who share addresses cannot harm each other.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Instant;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde_json::Value;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::{Cluster, NO_HEDGING};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::http::{self, Reply, compact_peers, escaped};
use tidings_testkit::network::Network;
use tidings_testkit::wait::{assert_converges, wait_until};

use super::{info_hash, passkey, target, text_field};

const NODES: [&str; 2] = ["eu-1", "eu-2"];
const SHARED: &str = "203.0.113.1";
const SHARED_IPV6: &str = "2001:db8::1";
const GIB: u64 = 1 << 30;
/// The user who looks at swarms.
const OBSERVER: u32 = 1;

fn start(nodes: &[&str], users: u32, torrents: u32, settings: &[&str]) -> Cluster {
    let cluster = Cluster::private(
        Network::loopback(),
        nodes,
        &[&["announce.trusted_proxies=['127.0.0.0/8']"], settings].concat(),
    );
    cluster.populate(nodes[0], users, torrents);
    cluster.wait_for_user(users, torrents);
    cluster
}

/// Requests of members to a cluster.
trait Members {
    fn announce_as(&self, user: u32, client: &str, torrent: u32, rest: &str) -> Reply;

    /// Returns the IPv4 peers that a leecher gets, sorted.
    fn peers(&self, node: &str, torrent: u32) -> Vec<SocketAddr>;

    fn ports(&self, torrent: u32) -> Vec<u16>;

    fn total(&self, user: u32, name: &str) -> u64;
}

impl Members for Cluster {
    #[track_caller]
    fn announce_as(&self, user: u32, client: &str, torrent: u32, rest: &str) -> Reply {
        let reply = self.request_from(client, "eu-1", &target(&passkey(user), torrent, rest));
        assert_eq!(text_field(&reply.body, "failure reason"), None);
        reply
    }

    fn peers(&self, node: &str, torrent: u32) -> Vec<SocketAddr> {
        let observe = |event| {
            let rest = format!("&left=1&numwant=200&event={event}");
            self.request_from("198.51.100.1", node, &target(&passkey(OBSERVER), torrent, &rest))
        };
        let mut peers = compact_peers(&observe("started"));
        observe("stopped");
        peers.sort();
        peers
    }

    fn ports(&self, torrent: u32) -> Vec<u16> {
        self.peers("eu-1", torrent).iter().map(SocketAddr::port).collect()
    }

    fn total(&self, user: u32, name: &str) -> u64 {
        self.json("eu-1", &format!("private user show {user}"))["totals"][name].as_u64().unwrap()
    }
}

fn peer_id(number: u32) -> String {
    format!("&peer_id=-qB5000-{number:012}")
}

#[test]
#[ignore = "slow"]
fn server_and_leechers_share_one_passkey() {
    let cluster = start(&NODES[..1], 2, 1, &[]);
    let server: SocketAddr = format!("{SHARED}:5000").parse().unwrap();
    cluster.announce_as(2, SHARED, 1, &format!("&port=5000&event=started{}", peer_id(0)));
    for number in 1..=10 {
        let rest = format!("&port=6881&left=1&event=started{}", peer_id(number));
        let peers = compact_peers(&cluster.announce_as(2, &format!("192.0.2.{number}"), 1, &rest));
        assert!(peers.contains(&server) && peers.len() == number as usize, "leecher {number} got {peers:?}");
    }
}

#[test]
#[ignore = "slow"]
fn trap_41_client_of_a_member_counts_once_on_every_node() {
    let cluster = start(&NODES, 3, 1, &[]);
    let counts = |reply: Reply| ["complete", "downloaded", "incomplete"].map(|key| reply.int(key) as u32);
    let scrape = format!("/scrape/{}?info_hash={}", passkey(OBSERVER), escaped(&info_hash(1)));
    for (user, client, address, rest, expected) in [
        (2, 0, SHARED, "&port=5000", [1, 0, 0]),
        // A NAT may give a client another port in one family.
        (2, 0, SHARED_IPV6, "&port=6000", [1, 0, 0]),
        (3, 0, SHARED, "&port=5001&left=1", [1, 0, 1]),
        (3, 0, SHARED_IPV6, "&port=5001&left=1", [1, 0, 1]),
        (3, 0, SHARED_IPV6, "&port=5001&event=completed", [2, 1, 0]),
        (3, 0, SHARED, "&port=5001&event=completed", [2, 1, 0]),
        (2, 1, "2001:db8::2", "&port=5000", [3, 1, 0]),
    ] {
        let reply = cluster.announce_as(user, address, 1, &format!("{rest}{}", peer_id(client)));
        assert_eq!(counts(reply), expected, "{user} {address} {rest}");
        for (node, asker) in NODES.into_iter().flat_map(|node| [(node, SHARED), (node, SHARED_IPV6)]) {
            assert_converges(&format!("a scrape at {node}"), expected, || {
                http::scraped(&cluster.request_from(asker, node, &scrape), &info_hash(1))
            });
        }
    }
}

#[test]
#[ignore = "slow"]
fn trap_13_member_without_port_is_credited() {
    let cluster = start(&NODES, 3, 1, &[]);
    cluster.announce_as(2, SHARED, 1, "&port=5000&event=started");
    let transfer = |rest: &str| cluster.announce_as(3, "192.0.2.3", 1, &format!("&port=0&left=1{rest}"));
    assert_converges("the member gets the seeder", 1, || compact_peers(&transfer("&event=started")).len());
    transfer("&uploaded=1000&downloaded=2000");
    assert_eq!(cluster.ports(1), [5000]);
    transfer("&uploaded=1500&downloaded=2500&event=stopped");
    assert_converges("its totals", [1500, 2500], || ["uploaded", "downloaded"].map(|name| cluster.total(3, name)));
}

#[test]
#[ignore = "slow"]
fn trap_40_members_announce_by_post() {
    let cluster = start(&NODES[..1], 3, 1, &[]);
    let headers = format!("user-agent: Deluge\r\nx-forwarded-for: {SHARED}\r\n");
    let post = |target: &str, headers: &str, body: &str| {
        http::submit(cluster.announce("eu-1"), &format!("POST {target}"), headers, body)
    };
    let in_url = post(&target(&passkey(2), 1, "&port=5000"), &headers, "");
    assert_eq!(in_url.int("complete"), 1);

    let headers = headers + "content-type: application/x-www-form-urlencoded\r\n";
    let announce = target(&passkey(3), 1, "&port=5001");
    let (path, query) = announce.split_once('?').unwrap();
    assert_eq!(post(path, &headers, query).int("complete"), 2);
    assert!(
        text_field(&post("/announce", &headers, query).body, "failure reason").is_some_and(|it| it.contains("passkey"))
    );
}

#[test]
#[ignore = "slow"]
fn banned_seeder_leaves_the_replies_of_all_nodes() {
    let mut cluster = start(&NODES, 4, 1, &[]);
    for user in 2..=4 {
        cluster.announce_as(user, &format!("203.0.113.{user}"), 1, &format!("&port={}", 5000 + user));
    }
    let expect_ports = |cluster: &Cluster, node: &str, expected: &[u16]| {
        let ports = || cluster.peers(node, 1).iter().map(SocketAddr::port).collect::<Vec<_>>();
        assert_converges(&format!("the seeders at {node}"), expected.to_vec(), ports);
    };
    expect_ports(&cluster, "eu-2", &[5002, 5003, 5004]);

    cluster.try_run("eu-2", "private user set 2 --access disabled", "").unwrap();
    cluster.try_run("eu-2", "private user remove 3", "").unwrap();
    for node in NODES {
        expect_ports(&cluster, node, &[5004]);
    }
    // Each node's own copy, also after a restart.
    for (lost, other) in [("eu-2", "eu-1"), ("eu-1", "eu-2")] {
        cluster.signal(lost, Signal::KILL);
        expect_ports(&cluster, other, &[5004]);
        cluster.launch(lost, &[]);
        cluster.wait_ready();
    }

    cluster.try_run("eu-1", "private user set 2 --access full", "").unwrap();
    for node in NODES {
        expect_ports(&cluster, node, &[5002, 5004]);
    }
}

#[test]
#[ignore = "slow"]
fn peer_belongs_to_its_user_on_every_node() {
    // Each reply must reflect the announce before it, which only the owner's does.
    let mut cluster = start(&NODES, 4, 4, &[NO_HEDGING]);
    cluster.try_run("eu-1", "private user set 4 --access disabled", "").unwrap();
    cluster.announce_as(2, SHARED, 1, "&port=5000&event=started");
    for (neighbour, rest) in
        [(3, "&event=stopped"), (4, "&event=stopped"), (3, "&left=9"), (3, "&left=9&event=stopped")]
    {
        let reply = cluster.announce_as(neighbour, SHARED, 1, &format!("&port=5000{rest}"));
        assert!(neighbour == 4 || reply.int("complete") == 1, "{rest}");
    }
    assert_eq!(cluster.ports(1), [5000]);

    for port in 6000..6005 {
        cluster.announce_as(2, SHARED, 2, &format!("&port={port}"));
    }
    assert_eq!(cluster.ports(2), [6004], "the port of a VPN has changed");
    cluster.announce_as(2, "203.0.113.2", 2, "&port=6005");
    assert_eq!(cluster.ports(2), [6005], "its address has changed");
    cluster.announce_as(2, "203.0.113.2", 2, &format!("&port=6005{}", peer_id(1)));
    assert_eq!(cluster.ports(2), [6005], "the peer ID has changed");
    cluster.announce_as(2, "203.0.113.2", 2, "&port=6005&event=stopped");
    assert_eq!(cluster.ports(2), [6005], "the old peer ID stops late");
    cluster.announce_as(2, SHARED, 2, &format!("&port=6006&event=stopped{}", peer_id(1)));
    assert_eq!(cluster.ports(2), [0; 0], "a stop comes from yet another port");

    cluster.announce_as(2, SHARED, 3, "&port=5000");
    for number in 0..100 {
        cluster.announce_as(3, SHARED, 3, &format!("&port={}{}", 7000 + number, peer_id(number)));
    }
    let seeders = cluster.announce_as(2, SHARED, 3, "&port=5000").int("complete");
    assert_eq!(seeders, 1 + 64, "a user has 64 records");
    // Each reply has any three of them.
    let flooded = vec![5000, 7000, 7000, 7000];
    let merged = |port: u16| if (7000..7064).contains(&port) { 7000 } else { port };
    assert_eq!(cluster.ports(3).into_iter().map(merged).collect::<Vec<_>>(), flooded);

    cluster.announce_as(2, SHARED, 4, "&port=5000");
    cluster.announce_as(2, SHARED_IPV6, 4, "&port=5000");
    let reply = cluster.announce_as(3, SHARED_IPV6, 4, "&port=5001&left=1");
    assert_eq!((compact_peers(&reply).len(), reply.int("complete")), (1, 1), "one client in both families");

    // Replicas, snapshots and pulls all keep the users.
    let expected = [vec![5000], vec![], flooded];
    for (lost, other) in [("eu-2", "eu-1"), ("eu-1", "eu-2")] {
        cluster.signal(lost, Signal::KILL);
        let ports = |torrent| cluster.peers(other, torrent).iter().map(|it| merged(it.port())).collect::<Vec<_>>();
        assert_converges("the peers are still there", expected.clone(), || [1, 2, 3].map(ports));
        cluster.launch(lost, &[]);
        cluster.wait_ready();
    }
    cluster.announce_as(3, SHARED, 1, "&port=5000&event=stopped");
    assert_eq!(cluster.ports(1), [5000]);
    cluster.announce_as(2, SHARED, 1, "&port=5000&event=stopped");
    assert_eq!(cluster.ports(1), [0; 0]);
}

#[test]
#[ignore = "slow"]
fn administrator_corrects_totals_and_starts_freeleech() {
    let cluster = start(&NODES, 2, 1, &[]);
    let transfer = |gib: u64| cluster.announce_as(2, SHARED, 1, &format!("&uploaded={0}&downloaded={0}", gib * GIB));
    let totals = || ["uploaded", "downloaded"].map(|name| cluster.total(2, name) / GIB);
    transfer(0);
    transfer(50);
    for (correction, expected) in [("--uploaded 2GiB", [2, 50]), ("--uploaded 3GiB --downloaded 60GiB", [3, 60])] {
        cluster.try_run("eu-1", &format!("private user set 2 {correction}"), "").unwrap();
        assert_eq!(totals(), expected);
    }
    transfer(51);
    assert_eq!(totals(), [4, 61]);
    let shown = cluster.try_run("eu-1", "private user show 2", "").unwrap();
    assert!(shown.contains("-47.0 GiB / +10.0 GiB") && shown.contains(&hex::encode(info_hash(1))), "{shown}");

    cluster.try_run("eu-2", "private factors --download-factor 0 --upload-factor 200", "").unwrap();
    wait_until("the other node has the factors", || cluster.json("eu-1", "private factors")["download_factor"] == 0);
    transfer(52);
    assert_eq!(totals(), [6, 61]);
}

#[test]
#[ignore = "slow"]
fn completed_count_outlives_the_swarm() {
    let timing =
        ["announce.interval=2s", "announce.min_interval=1s", "announce.peer_ttl=4s", "private.checkpoint_interval=1s"];
    let mut cluster = start(&["eu-1"], 3, 1, &timing);
    for (user, downloaded) in [(2, 9), (3, 0)] {
        cluster.announce_as(user, SHARED, 1, "&left=9&event=started");
        cluster.announce_as(user, SHARED, 1, &format!("&downloaded={downloaded}"));
    }
    let swarm = format!("/api/v1/swarms/{}", hex::encode(info_hash(1)));
    wait_until("the swarm has expired", || {
        cluster.get("eu-1", &swarm).is_none_or(|it| it.contains("no recent announces"))
    });
    let scrape = format!("/scrape/{}?info_hash={}", passkey(2), escaped(&info_hash(1)));
    assert_converges("only the download counts", 1, || {
        http::scraped(&cluster.request("eu-1", &scrape), &info_hash(1))[1]
    });
    cluster.signal("eu-1", Signal::KILL);
    cluster.launch("eu-1", &[]);
    cluster.wait_ready();
    assert_eq!(cluster.announce_as(3, SHARED, 1, "").int("downloaded"), 1);
}

/// A seeder that follows the protocol, with a VPN whose port may change.
struct Honest {
    user: u32,
    ip: &'static str,
    port: u16,
    is_running: bool,
    /// Since the last start.
    uploaded: u64,
    total: u64,
}

impl Honest {
    fn step(&mut self, cluster: &Cluster, torrent: u32, random: &mut StdRng) {
        let event = match self.is_running {
            false => "started",
            true if random.random_bool(0.2) => "stopped",
            true => "",
        };
        let bytes = if self.is_running { random.random_range(0..GIB / 4) } else { 0 };
        self.uploaded = if self.is_running { self.uploaded + bytes } else { 0 };
        self.total += bytes;
        self.is_running = event != "stopped";
        if random.random_bool(0.2) {
            self.port += 10;
        }
        let rest = format!("&port={}&uploaded={}&event={event}{}", self.port, self.uploaded, peer_id(self.user));
        let reply =
            cluster.request_from(self.ip, NODES.choose(random).unwrap(), &target(&passkey(self.user), torrent, &rest));
        assert!(reply.contains(b"tracker id") && !reply.contains(b"warning"), "{}", reply.text());
    }
}

/// Sends anything, mostly with the address, port or peer ID of `victim`.
fn attack(cluster: &Cluster, user: u32, torrent: u32, victim: &Honest, random: &mut StdRng) {
    let ip = *[victim.ip, victim.ip, SHARED, SHARED_IPV6].choose(random).unwrap();
    let port = if random.random_bool(0.7) { victim.port } else { random.random() };
    let peer_id = peer_id(if random.random_bool(0.5) { victim.user } else { random.random() });
    let event = *["", "started", "stopped", "stopped", "completed", "paused"].choose(random).unwrap();
    let mut rest = format!("&port={port}&event={event}{peer_id}");
    for name in ["uploaded", "downloaded", "corrupt", "left"] {
        let shift = *[0, 20, 24, 28, 30, 50, 63].choose(random).unwrap();
        rest += &format!("&{name}={}", random.random::<u64>() >> shift);
    }
    cluster.request_from(ip, NODES.choose(random).unwrap(), &target(&passkey(user), torrent, &rest));
}

#[test]
#[ignore = "slow"]
fn hostile_members_harm_nobody_and_stay_within_their_allowance() {
    const HONEST: u32 = 4;
    /// The last of them is banned.
    const HOSTILE: u32 = 3;
    let seeds: u32 = choose(2, 40);
    // Each reply must reflect the announce before it, which only the owner's does.
    let cluster = start(&NODES, OBSERVER + seeds * (HONEST + HOSTILE), seeds, &[NO_HEDGING]);
    let mut requests = 0;
    for torrent in 1..=seeds {
        let mut random = StdRng::seed_from_u64(torrent.into());
        let began = Instant::now();
        let first = OBSERVER + 1 + (torrent - 1) * (HONEST + HOSTILE);
        let honest = |(user, ip)| Honest {
            user,
            ip,
            port: 5000 + (user - first) as u16,
            is_running: false,
            uploaded: 0,
            total: 0,
        };
        let mut honest: Vec<_> = (first..).zip([SHARED, SHARED, SHARED, "203.0.113.2"]).map(honest).collect();
        let hostile: Vec<_> = (first + HONEST..first + HONEST + HOSTILE).collect();
        cluster.try_run("eu-1", &format!("private user set {} --access disabled", hostile[2]), "").unwrap();

        for step in 0..60 {
            honest[random.random_range(0..HONEST as usize)].step(&cluster, torrent, &mut random);
            for _ in 0..4 {
                attack(
                    &cluster,
                    *hostile.choose(&mut random).unwrap(),
                    torrent,
                    honest.choose(&mut random).unwrap(),
                    &mut random,
                );
            }
            let mut listed = cluster.peers("eu-1", torrent);
            for member in honest.iter().filter(|member| member.is_running) {
                let addr = SocketAddr::new(member.ip.parse().unwrap(), member.port);
                let at = listed.iter().position(|peer| *peer == addr);
                listed.remove(at.unwrap_or_else(|| panic!("seed {torrent}, step {step}: {addr} is gone")));
            }
            // The ban may take a moment to reach the other node.
            assert!(listed.len() <= 3 * hostile.len(), "seed {torrent}, step {step}: {listed:?}");
            requests += 7;
        }

        for member in &honest {
            assert_converges("an honest total is exact", member.total, || cluster.total(member.user, "uploaded"));
            assert_eq!(["downloaded", "flagged"].map(|name| cluster.total(member.user, name)), [0, 0]);
        }
        let allowance = 64 * GIB + began.elapsed().as_micros() as u64 * 1250;
        for user in hostile {
            assert!(cluster.total(user, "uploaded") <= allowance, "seed {torrent}");
        }
        let swarm = cluster.get("eu-1", &format!("/api/v1/swarms/{}", hex::encode(info_hash(torrent)))).unwrap();
        let swarm: Value = serde_json::from_str(&swarm).unwrap();
        let ports: BTreeSet<_> = honest.iter().flat_map(|member| (5000..=member.port).rev().step_by(10)).collect();
        let records: u64 =
            ["seeders", "leechers", "stopped"].iter().map(|name| swarm["ipv4"][name].as_u64().unwrap()).sum();
        assert!(
            records <= u64::from(64 * HOSTILE + OBSERVER) + ports.len() as u64,
            "seed {torrent}: {records} records"
        );
    }
    Figures::default().note("requests without a violation", requests);
}

#[test]
#[ignore = "slow"]
fn load_generator_announces_with_passkeys() {
    let cluster = start(&["eu-1"], 20, 1, &["announce.trusted_proxies=[]"]);
    let write = |name: &str, lines: Vec<String>| {
        let path = cluster.dir.path().join(name);
        std::fs::write(&path, lines.join("\n")).unwrap();
        path
    };
    let mut load = Command::new(binary());
    load.args(["load", "--fill", "--verify", "--duration", "1s", "--target"]);
    load.arg(format!("http://{}/announce/PASSKEY", cluster.announce("eu-1")));
    load.arg("--passkeys").arg(write("passkeys", (1..=20).map(passkey).collect()));
    load.arg("--torrents").arg(write("torrents", vec![hex::encode(info_hash(1))]));
    let output = load.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 0 extra"), "{output:?}");
    assert!((1..=20).any(|user| cluster.total(user, "uploaded") > 0));
}
