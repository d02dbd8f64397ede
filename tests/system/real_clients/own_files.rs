//! The recipe "Publish your own files", with the commands that the manual prints.

use std::fs;
use std::path::Path;

use tidings_protocol::Torrent;
use tidings_testkit::binary::binary;
use tidings_testkit::http;
use tidings_testkit::network::{Namespaces, Network, REGIONS};
use tidings_testkit::process::Run;
use tidings_testkit::wait::{assert_converges, wait_until};

use super::client::{Client, PYTHON};
use super::has_content;
use crate::guide;
use crate::hosts::{Host, wait_for_cluster};

/// Lets peers expire within the test.
const SHORT_TTL: &str = "--set announce.interval=5s --set announce.peer_ttl=20s";

/// Runs the recipe's `console` block with this `number`, with `srv` as `/srv`.
fn run_block(number: usize, host: &Host<'_>, srv: &Path) {
    for line in guide::commands("own-files", number) {
        let line = line.replace("/srv", srv.to_str().unwrap()).replace("tidings ", &format!("{} ", binary().display()));
        let mut shell = host.network.command(&host.id[..2], Path::new("sh"));
        shell.env("TIDINGS_CONFIG", host.path("etc/tidings.toml")).args(["-ec", &line]).succeed();
    }
}

/// Has `client` on one host download a file from libtorrent on another, and returns its info hashes.
fn download(name: &str, client: Client, srv: &Path, [from, to]: [&Host<'_>; 2], port: u16) -> Vec<[u8; 20]> {
    let dir = srv.join(name);
    fs::create_dir(&dir).unwrap();
    fs::copy(srv.join(format!("torrents/{name}.torrent")), dir.join("it.torrent")).unwrap();
    let hashes: Vec<_> = Torrent::read(&dir.join("it.torrent")).unwrap().info_hashes().map(|hash| hash.0).collect();
    let start = |client: Client, host: &Host<'_>, content: &Path| {
        client.start(host.network.namespaces().region(&host.id[..2]), &dir, content, (host.addr(port).ip(), port))
    };
    let _seeder = start(Client::Libtorrent, from, &srv.join("files"));
    wait_until("the seeder has announced", || scrape(to, &hashes).iter().all(|[seeders, ..]| *seeders == 1));
    let _leecher = start(client, to, &dir);
    let content = fs::read(srv.join("files").join(name)).unwrap();
    wait_until(name, || has_content(&dir.join(name), &content));
    assert_converges(name, vec![[2, 1, 0]; hashes.len()], || scrape(to, &hashes));
    hashes
}

fn scrape(host: &Host<'_>, hashes: &[[u8; 20]]) -> Vec<[u32; 3]> {
    host.network.enter(&host.id[..2], || http::scrape(host.addr(6969), hashes))
}

#[test]
#[ignore = "needs root, ip, libtorrent, aria2c, curl, torrentfile, transmission-create"]
fn listed_files_are_served_and_counted_without_the_first_host() {
    let network = Network::Namespaces(Namespaces::new(&REGIONS));
    let [mut eu, mut us, mut ap] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    network.namespaces().set_hosts(&[
        (&eu.ip, "eu.example.org"),
        (&us.ip, "us.example.org"),
        (&us.ip, "us4.example.org"),
        (&ap.ip, "ap.example.org"),
    ]);
    let srv = &eu.path("srv");
    fs::create_dir_all(srv.join("files")).unwrap();
    fs::write(srv.join("files/image"), [7; 1 << 18]).unwrap();
    let token = &eu.init(&format!("--set acl.mode=allow --set announce.public_stats=true {SHORT_TTL}"));
    wait_until("the node answers", || eu.run("acl show").0 == 0);
    run_block(3, &eu, srv);
    run_block(4, &eu, srv);

    let mut make = std::process::Command::new(PYTHON);
    make.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/real_clients/make_torrents.py"));
    make.args([srv.join("files"), srv.join("torrents")]);
    make.args(REGIONS.map(|region| format!("http://{region}.example.org:6969/announce"))).succeed();
    eu.succeed(&format!("acl import allowed-torrents {}/torrents --replace", srv.display()));
    for host in [&mut us, &mut ap] {
        host.join(token);
        host.start();
    }
    wait_for_cluster(&[&eu, &us, &ap]);

    eu.kill();
    let mut hashes = download("image", Client::Aria2, srv, [&us, &ap], 6881);
    let names = ["libtorrent", "torrentfile"].map(|maker| [1, 2, 3].map(|version| format!("{maker}-{version}")));
    for (name, port) in names.as_flattened().iter().zip(6882..) {
        hashes.extend(download(name, Client::Libtorrent, srv, [&us, &ap], port));
    }
    // The two hybrids have two hashes each.
    let counts = vec![[0, 1, 0]; 9];
    for host in [&mut us, &mut ap] {
        assert_converges("all peers expire", counts.clone(), || scrape(host, &hashes));
        host.kill();
    }
    for host in [&mut us, &mut ap, &mut eu] {
        host.start();
    }
    wait_for_cluster(&[&eu, &us, &ap]);
    for host in [&eu, &us, &ap] {
        assert_converges(host.id, counts.clone(), || scrape(host, &hashes));
        assert!(!network.enter("eu", || http::announce(host.addr(6969), &[1; 20], 6881, "")).is_served());
    }
    let statistics = network.enter("eu", || http::get(us.addr(6969), "/stats.json")).json();
    assert_eq!(statistics["downloads"], 9);
}
