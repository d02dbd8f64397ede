//! Real clients move a file by passkey while nodes are killed. A proxy stands in for the floating address, and records
//! what the clients report.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::{fs, thread};

use parking_lot::Mutex;
use rand::seq::SliceRandom;
use rustix::process::Signal;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::database::Database;
use tidings_testkit::figures::Figures;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::torrent::{self, Torrent};
use tidings_testkit::wait::wait_until;
use tidings_testkit::{http, namespace};

use super::client::Client::{self, Aria2, Libtorrent, Rtorrent, Transmission};
use super::has_content;
use crate::private::passkey;

const NODES: [&str; 3] = ["eu-1", "eu-2", "us-1"];

/// The highest `uploaded` and `downloaded` of each user, and whether the user has stopped. No client restarts.
type Reported = Mutex<BTreeMap<u32, ([u64; 2], bool)>>;

fn relay(mut stream: &TcpStream, mut nodes: Vec<SocketAddr>, reported: &Reported) -> Option<()> {
    let head: Vec<_> =
        BufReader::new(stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let target = head.first()?.split(' ').nth(1)?;
    let agent = head.iter().find(|line| line.to_lowercase().starts_with("user-agent:"))?;
    let headers = format!("{agent}\r\nx-forwarded-for: {}\r\n", stream.peer_addr().ok()?.ip());
    nodes.shuffle(&mut rand::rng());
    let reply = nodes.iter().find_map(|node| http::send(*node, &format!("GET {target}"), &headers).ok())?;
    if reply.contains(b"8:interval") && !reply.contains(b"failure reason") && target.starts_with("/announce/") {
        let number = |name: &str| target.split(['&', '?']).find_map(|pair| pair.strip_prefix(name)?.parse().ok());
        let mut reported = reported.lock();
        let (bytes, has_stopped) = reported.entry(target[10..42].parse().ok()?).or_default();
        *bytes = [bytes[0].max(number("uploaded=")?), bytes[1].max(number("downloaded=")?)];
        *has_stopped |= target.contains("event=stopped");
    }
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", reply.body.len());
    stream.write_all(&[head.as_bytes(), &reply.body].concat()).ok()
}

/// Each pair is a seeder and a leecher with a torrent of their own.
fn transfer(pairs: &[[Client; 2]]) {
    let network = Network::Namespaces(Namespaces::new(&["eu", "us"]));
    let db = Database::create(&network, 2 * pairs.len() as u32, pairs.len() as u32 + 1);
    let torrents: Vec<_> = pairs.iter().map(|_| Torrent::new("", true)).collect();
    for (id, torrent) in (2..).zip(&torrents) {
        db.sql(&format!("UPDATE torrents SET info_hash = X'{}' WHERE id = {id}", hex::encode(torrent.info_hash)));
    }
    let [url, key] = db.settings(db.addr);
    let settings =
        [&url, &key, "announce.trusted_proxies=['10.77.1.0/24']", "announce.interval=10s", "announce.min_interval=5s"];
    let mut cluster = Cluster::private(network, &NODES, &settings);
    cluster.wait_for_user(1, 1);

    let proxy = SocketAddr::new(db.addr.ip(), 6969);
    let reported = Arc::<Reported>::default();
    let eu = cluster.network.namespaces().region("eu").file();
    let nodes = NODES.map(|node| cluster.announce(node));
    let listener = cluster.network.enter("eu", || TcpListener::bind(proxy).unwrap());
    let shared = reported.clone();
    thread::spawn(move || {
        namespace::enter(&eu, || {
            for it in listener.incoming() {
                relay(&it.unwrap(), nodes.into(), &shared);
            }
        })
    });

    let mut victims = NODES.into_iter().cycle();
    let mut figures = Figures::default();
    let mut kill_next = |cluster: &mut Cluster| {
        let victim = victims.next().unwrap();
        cluster.signal(victim, Signal::KILL);
        move |cluster: &mut Cluster| {
            cluster.launch(victim, &[]);
            cluster.wait_ready();
        }
    };
    for ((clients, torrent), seeder) in pairs.iter().zip(&torrents).zip((1..).step_by(2)) {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let users = [seeder, seeder + 1];
        let ports = [50_000 + seeder as u16, 50_001 + seeder as u16];
        fs::write(dirs[0].path().join(torrent::NAME), &torrent.content).unwrap();
        let start = |cluster: &Cluster, at: usize| {
            let dir = dirs[at].path();
            let ip = IpAddr::from(cluster.network.ip("us-1"));
            torrent.write_for(&format!("http://{proxy}/announce/{}", passkey(users[at])), &dir.join("it.torrent"));
            clients[at].start(cluster.network.namespaces().region("us"), dir, dir, (ip, ports[at]))
        };
        let seeding = start(&cluster, 0);
        wait_until("the seeder has announced", || reported.lock().contains_key(&seeder));
        let restart = kill_next(&mut cluster);
        let leeching = start(&cluster, 1);
        let is_complete = || has_content(&dirs[1].path().join(torrent::NAME), &torrent.content);
        wait_until("the download is complete", is_complete);
        restart(&mut cluster);
        let restart = kill_next(&mut cluster);
        for (at, process) in [(1, leeching), (0, seeding)] {
            clients[at].stop(cluster.network.namespaces().region("us"), &process, ports[at]);
            wait_until("the client has stopped", || reported.lock()[&users[at]].1);
        }
        restart(&mut cluster);
        for (user, client) in users.into_iter().zip(clients) {
            let ([up, down], _) = reported.lock()[&user];
            let sql = format!("SELECT uploaded, downloaded FROM users WHERE id = {user}");
            wait_until("the credit is written", || {
                db.sql(&format!("SELECT active FROM history WHERE user_id = {user}")) == "0"
            });
            let has_moved = up.max(down) >= torrent.content.len() as u64;
            let found = db.sql(&sql);
            let expected = format!("{up} {down}");
            figures.check(
                &format!("{client:?}: up and down in MariaDB"),
                &found,
                &expected,
                found == expected && has_moved,
            );
        }
    }
    figures.assert_passed();
}

#[test]
#[ignore = "needs root, ip, mariadbd, mariadb, mariadb-install-db, transmission-daemon, transmission-remote, aria2c"]
fn transmission_to_aria2() {
    transfer(&[[Transmission, Aria2]]);
}

#[test]
#[ignore = "acceptance"]
fn each_client_seeds_and_downloads() {
    // aria2 cannot download from rtorrent: see tests/findings/aria2-late-bitfield-rtorrent.sh.
    transfer(&[[Libtorrent, Aria2], [Aria2, Transmission], [Transmission, Rtorrent], [Rtorrent, Libtorrent]]);
}
