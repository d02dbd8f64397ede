//! The counts equal the downloads of real clients, over both address families and while a host is killed.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tidings_testkit::cluster::{Cluster, elements};
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::process::{Process, Run};
use tidings_testkit::torrent::NAME;
use tidings_testkit::wait::{assert_converges, wait_until};

use super::client::Client::{self, Aria2, Libtorrent, Transmission, Transmission4};
use super::client::PYTHON;
use super::has_content;
use super::host_failure::{HOSTS, TIERS};

const CLIENTS: [Client; 3] = [Libtorrent, Transmission, Aria2];
const MAKE: &str = "import sys, libtorrent as lt
folder, kind, *urls = sys.argv[1:]
files = lt.file_storage()
lt.add_files(files, folder + '/seeds/payload.bin')
torrent = lt.create_torrent(files, flags=lt.create_torrent.v1_only if kind == 'v1' else 0)
[torrent.add_tracker(url, tier) for tier, url in enumerate(urls)]
lt.set_piece_hashes(torrent, folder + '/seeds')
open(folder + '/it.torrent', 'wb').write(lt.bencode(torrent.generate()))";

/// The IPv6 address beside the IPv4 address of a node or client.
fn ipv6(cluster: &Cluster, host: &str) -> String {
    let [.., region, number] = cluster.network.ip(host).octets();
    format!("fd77::{region}:{number}")
}

#[test]
#[ignore = "acceptance"]
fn counts_equal_the_downloads_while_a_host_is_killed() {
    let mut cluster = Cluster::new(Network::Namespaces(Namespaces::new(&REGIONS)), &[]);
    let mut names = Vec::new();
    for host in HOSTS.into_iter().chain(["us-2", "ap-2"]) {
        let address = format!("{}/64", ipv6(&cluster, host));
        cluster.network.namespaces().region(&host[..2]).ip(&["addr", "add", &address, "dev", "up0", "nodad"]);
        names.extend(
            [cluster.network.ip(host).to_string(), ipv6(&cluster, host)].map(|ip| (ip, format!("{host}.test"))),
        );
    }
    cluster.network.namespaces().set_hosts(&Vec::from_iter(names.iter().map(|(ip, name)| (&**ip, &**name))));
    for host in HOSTS {
        let both = format!(r#"["{}:6969", "[{}]:6969"]"#, cluster.network.ip(host), ipv6(&cluster, host));
        cluster.launch(host, &["udp", "http"].map(|kind| format!("announce.{kind}_listen={both}")));
    }
    cluster.wait_ready();

    let folders = ["v1", "hybrid"].map(|kind| {
        let folder = cluster.dir.path().join(kind);
        fs::create_dir_all(folder.join("seeds")).unwrap();
        fs::write(folder.join("seeds").join(NAME), Vec::from_iter((0..1 << 20).map(|_| rand::random::<u8>()))).unwrap();
        let urls = TIERS.map(|(scheme, host)| format!("{scheme}://{host}.test:6969/announce"));
        Command::new(PYTHON).args(["-c", MAKE]).arg(&folder).arg(kind).args(urls).succeed();
        cluster.try_run("eu-1", &format!("acl import allowed-torrents {}", folder.display()), "").unwrap();
        folder
    });
    let mut ports = 6881..;
    let mut running = Vec::new();
    // Starts each client on each torrent, and returns the files that they seed or download.
    let mut start = |cluster: &Cluster, host: &str, name: Option<&str>| {
        let mut files = Vec::new();
        for (folder, client) in folders.iter().flat_map(|folder| CLIENTS.map(|client| (folder, client))) {
            // Transmission 3 refuses a hybrid torrent, and aria2 1.36 announces a wrong hash for it.
            let client = match client {
                Transmission if folder.ends_with("hybrid") => Transmission4,
                Aria2 if folder.ends_with("hybrid") => Libtorrent,
                client => client,
            };
            let port = ports.next().unwrap();
            let content = folder.join(name.map_or(port.to_string(), String::from));
            fs::create_dir_all(&content).unwrap();
            let namespace = cluster.network.namespaces().region(&host[..2]);
            running.push(if client == Libtorrent {
                let mut command = namespace.command(Path::new(PYTHON));
                command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/real_clients/libtorrent_client.py"));
                command.arg(folder.join("it.torrent")).arg(&content);
                command.arg(format!("{}:{port},[{}]:{port}", cluster.network.ip(host), ipv6(cluster, host)));
                Process::start(&format!("libtorrent-{port}"), command)
            } else {
                client.start(namespace, folder, &content, (cluster.network.ip(host).into(), port))
            });
            files.push((content.join(NAME), fs::read(folder.join("seeds").join(NAME)).unwrap()));
        }
        files
    };
    let column = |cluster: &Cluster, node, field: &str| {
        Vec::from_iter(elements(&cluster.json(node, "torrents")).map(|it| it[field].as_u64().unwrap()))
    };
    start(&cluster, "us-2", Some("seeds"));
    let seeders = || Vec::from_iter(column(&cluster, "eu-1", "seeders").into_iter().map(|seeders| seeders.min(3)));
    assert_converges("seeders", vec![3; 2], seeders);
    for round in 1..=2 {
        let mut files = start(&cluster, "ap-2", None);
        if round == 2 {
            wait_until("one has begun", || column(&cluster, "us-1", "leechers").iter().sum::<u64>() > 0);
            sleep(Duration::from_millis(500));
            cluster.signal("eu-1", Signal::KILL);
            start(&cluster, "us-2", Some("seeds"));
        }
        // A client tries its next URL only after a timeout.
        let deadline = Instant::now() + Duration::from_secs(300);
        while (!files.is_empty() || column(&cluster, "us-1", "downloads") != [3 * round; 2])
            && Instant::now() < deadline
        {
            sleep(Duration::from_secs(2));
            files.retain(|(file, content)| !has_content(file, content));
        }
        assert_eq!((files.len(), column(&cluster, "us-1", "downloads")), (0, vec![3 * round; 2]));
    }
    assert!(cluster.metric("us-1", "tidings_peers", &["family=\"ipv6\""]) > 0.0);
    cluster.launch("eu-1", &[]);
    cluster.wait_ready();
    sleep(Duration::from_secs(60));
    assert_converges("downloads", HOSTS.map(|_| vec![6; 2]), || HOSTS.map(|node| column(&cluster, node, "downloads")));
}
