//! Clients that go without service outside of any request: in handshakes, at limits, in the kernel and on the way.

use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::process::Process;
use tidings_testkit::route::Route;
use tidings_testkit::udp_client::{CONNECT, CONNECT_MAGIC, Client, head, leecher, next_transaction};
use tidings_testkit::wait::{wait_for_ok, wait_until};
use tidings_testkit::{http, tls, traffic, websocket_client};

use super::operator::{HttpsFiles, PUBLIC_NAME};
use super::{Fault, assert_line, public, run, wait_for_line, waterfall};

/// Time between two requests of a client.
const PACE: Duration = Duration::from_millis(250);

/// Lets each client repeat its `request` on a thread of its own while `test` runs.
fn with_traffic<C: Sync>(clients: &[C], request: impl Fn(&C) + Sync, test: impl FnOnce()) {
    let request = &request;
    traffic::beside(PACE, clients.iter().map(|client| move || request(client)), test);
}

#[track_caller]
fn wait_until_cleared(cluster: &Cluster, node: &str) {
    wait_for_ok("no clients are affected", || {
        sleep(PACE);
        let (_, text) = run(cluster, node, "status");
        if text.contains("clients_affected") { Err(text) } else { Ok(()) }
    });
}

/// Asserts that a reason has a row in the lookup of `client`, and a trace.
#[track_caller]
fn assert_recorded(cluster: &Cluster, node: &str, client: Ipv4Addr, reason: &str) {
    wait_for_line(cluster, node, &format!("lookup {client}"), &[node, reason]);
    assert_line(&waterfall(cluster, node, &format!("lookup {client}"), &[node, reason]), &[reason]);
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn uplink_loses_replies() {
    let cluster = public(Network::Namespaces(Namespaces::new(&["eu"])), &["eu-1", "eu-2"], &[]);
    let namespaces = cluster.network.namespaces();
    let mut clients = Vec::new();
    for host in 1..=12 {
        let address = Ipv4Addr::new(198, 51, 100, host);
        namespaces.add_address("eu", address);
        for node in ["eu-1", "eu-2"] {
            let client = cluster.network.enter("eu", || Client::from_address(cluster.announce(node), address));
            client.socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            clients.push(client);
        }
    }
    let announce = |client: &Client| {
        let request = leecher(1001).bytes(client.id, next_transaction());
        let _ = (0..3).find_map(|_| client.request(&request));
    };
    let lose_replies = |change: &str| {
        let node = cluster.network.ip("eu-2");
        let rule =
            format!("{change} INPUT -s {node} -d 198.51.100.0/24 -m statistic --mode nth --every 4 --packet 0 -j DROP");
        namespaces.iptables("eu", &rule.split(' ').collect::<Vec<_>>());
    };
    with_traffic(&clients, announce, || {
        lose_replies("-A");
        let mut fault = Fault::planted("lost replies");
        fault.is_named(&cluster, "eu-1", "status", &["clients_affected", "eu-2", "retransmission"]);
        fault.is_named(&cluster, "eu-1", "lookup 198.51.100.1", &["eu-2", "retransmission"]);
        waterfall(&cluster, "eu-1", "trace --refused", &["eu-2", "retransmission"]);
        fault.blames_only(&cluster, "eu-1", &["eu-2"]);
        lose_replies("-D");
        wait_until_cleared(&cluster, "eu-1");
    });
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn host_drops_packets() {
    let cluster = public(Network::Namespaces(Namespaces::new(&["eu"])), &["eu-1", "eu-2"], &[]);
    let namespaces = cluster.network.namespaces();
    let address = Ipv4Addr::new(198, 51, 100, 1);
    namespaces.add_address("eu", address);
    let add_rule = |rule: &str| namespaces.iptables("eu", &rule.split(' ').collect::<Vec<_>>());

    // The first SYN-ACK is lost.
    add_rule(
        "-A INPUT -d 198.51.100.1 -p tcp --tcp-flags SYN SYN -m statistic --mode nth --every 2 --packet 0 -j DROP",
    );
    let target = http::announce_target(&[1; 20], 1, "");
    wait_until("an HTTP client has to repeat itself", || {
        cluster.network.enter("eu", || http::get_from(address.into(), cluster.announce("eu-1"), &target));
        cluster.metric("eu-1", "tidings_announce_warnings_total", &["retransmission"]) > 0.0
    });
    wait_for_line(&cluster, "eu-1", &format!("lookup {address}"), &["eu-1", "retransmission"]);

    let client = cluster.network.enter("eu", || Client::from_address(cluster.announce("eu-1"), address));
    add_rule("-A OUTPUT -d 198.51.100.1 -p udp -j DROP");
    client.send(&leecher(1001));
    assert_recorded(&cluster, "eu-1", address, "send_denied");
    let connect = |client: &Client| _ = client.socket.send(&head(CONNECT_MAGIC, CONNECT, next_transaction()));
    with_traffic(std::slice::from_ref(&client), connect, || {
        let mut fault = Fault::planted("blocked replies");
        fault.is_named(&cluster, "eu-1", "status", &["requests_failing", "eu-1", "connect_unsent"]);
    });

    // The burst of a single sender would count as a flood.
    let clients = [2, 3].map(|host| {
        let address = Ipv4Addr::new(198, 51, 100, host);
        namespaces.add_address("eu", address);
        cluster.network.enter("eu", || Client::from_address(cluster.announce("eu-1"), address))
    });
    kill_process(cluster.pid("eu-1"), Signal::STOP).unwrap();
    // More than the largest receive buffer holds.
    for client in clients.iter().cycle().take(50_000) {
        client.send(&leecher(1001));
    }
    kill_process(cluster.pid("eu-1"), Signal::CONT).unwrap();
    wait_until("the drops are counted", || {
        cluster.metric("eu-1", "tidings_requests_total", &["receive_queue_full"]) > 0.0
    });
}

#[test]
#[ignore = "slow"]
fn certificate_lacks_its_intermediate() {
    const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
    let https = HttpsFiles::new();

    let mut cluster = Cluster::new(Network::loopback(), &[]);
    let [key_file, chain_file, leaf_file] = ["key.pem", "chain.pem", "leaf.pem"].map(|name| https.path(name));
    for node in NODES {
        let cert_file = if node == "eu-2" { &leaf_file } else { &chain_file };
        cluster.launch(
            node,
            &[format!("tls.cert_file={}", cert_file.display()), format!("tls.key_file={}", key_file.display())],
        );
    }
    cluster.wait_ready();

    let config = Arc::new(tls::trusting(&https.path("root.pem")));
    let handshake = |route: &Route| {
        let mut stream = tls::connect(config.clone(), PUBLIC_NAME, route.tcp().unwrap());
        let _ = stream.conn.complete_io(&mut stream.sock);
    };
    let mut clients = Vec::new();
    for host in 1..=12 {
        clients.extend(NODES.map(|node| Route::to(cluster.announce(node)).source([127, 77, 0, host])));
    }
    with_traffic(&clients, handshake, || {
        let mut fault = Fault::planted("incomplete chain");
        fault.is_named(&cluster, "eu-1", "status", &["clients_affected", "eu-2", "certificate_rejected"]);
        fault.is_named(&cluster, "eu-1", "lookup 127.77.0.1", &["eu-2", "certificate_rejected"]);
        let trace = waterfall(&cluster, "eu-1", "trace --refused", &["eu-2", "handshake", "certificate_rejected"]);
        assert_line(&trace, &["lack its intermediate"]);
        fault.blames_only(&cluster, "eu-1", &["eu-2"]);

        fs::copy(&chain_file, &leaf_file).unwrap();
        kill_process(cluster.pid("eu-2"), Signal::HUP).unwrap();
        wait_until_cleared(&cluster, "eu-1");
    });
}

/// Starts an nginx that passes WebSockets from `front` on to `node`.
fn nginx(cluster: &Cluster, front: SocketAddr, node: &str) -> Process {
    let directory = cluster.dir.path();
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
    let config = format!(
        "pid nginx.pid; events {{ worker_connections 1000; }} http {{ access_log off; {} server {{ listen {front}; \
         location / {{ proxy_pass http://{}; proxy_bind {}; proxy_http_version 1.1; \
         proxy_set_header upgrade $http_upgrade; proxy_set_header connection upgrade; \
         proxy_set_header x-forwarded-for $http_x_viewer; }} }} }}",
        temporary.join(" "),
        cluster.announce(node),
        front.ip(),
    );
    fs::write(directory.join("nginx.conf"), config).unwrap();
    let mut command = Command::new("nginx");
    command.args(["-g", "daemon off; master_process off;", "-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory);
    let process = Process::start("nginx", command);
    wait_until("nginx listens", || TcpStream::connect(front).is_ok());
    process
}

#[test]
#[ignore = "needs nginx"]
fn websockets_behind_an_untrusted_proxy() {
    const VIEWERS: u16 = 300;
    let mut cluster = public(Network::loopback(), &["eu-1", "eu-2"], &["announce.webtorrent=true"]);
    let front = SocketAddr::from((cluster.network.ip("eu-200"), 8080));
    let _nginx = nginx(&cluster, front, "eu-1");
    let connect = |viewer: u16| {
        let address = format!("198.{}.{}.1", 18 + viewer / 256, viewer % 256);
        websocket_client::Client::connect_with(front, &[("x-viewer", &address)]).unwrap()
    };
    let count_refused = || {
        let mut viewers: Vec<_> = (0..VIEWERS).map(connect).collect();
        let mut refused = 0;
        for (number, viewer) in viewers.iter_mut().enumerate() {
            let reply = viewer.request(&websocket_client::announce("film", &number.to_string(), 1, 0));
            refused += u32::from(reply.get("failure reason").is_some());
        }
        refused
    };

    let mut fault = Fault::planted("nginx in front of WebSockets");
    let refused = count_refused();
    assert!(refused > 0);
    let counted = ["websocket", "outcome=\"refused\"", "too_many_peers"];
    assert_eq!(cluster.metric("eu-1", "tidings_requests_total", &counted), f64::from(refused));
    with_traffic(
        &[VIEWERS],
        |viewer| drop(connect(*viewer)),
        || {
            fault.is_named(&cluster, "eu-1", "status", &["clients_affected", "announce.trusted_proxies"]);
        },
    );
    fault.is_named(&cluster, "eu-1", &format!("lookup {}", front.ip()), &["eu-1", "untrusted_proxy"]);
    fault.blames_only(&cluster, "eu-1", &["eu-1"]);

    cluster.signal("eu-1", Signal::KILL);
    cluster.launch("eu-1", &[format!("announce.trusted_proxies=[\"{}/32\"]", front.ip())]);
    cluster.wait_ready();
    assert_eq!(count_refused(), 0);
    assert_eq!(cluster.metric("eu-1", "tidings_announce_warnings_total", &["untrusted_proxy"]), 0.0);
}

#[test]
#[ignore = "slow"]
fn each_harm_is_counted_traced_and_looked_up() {
    let cluster = public(Network::loopback(), &["eu-1", "eu-2"], &["limits.max_http_connections=64"]);
    let node = cluster.announce("eu-1");
    let send = |bytes: &[u8]| {
        let mut stream = TcpStream::connect(node).unwrap();
        stream.write_all(bytes).unwrap();
        stream
    };
    let expect = |reason: &str| {
        wait_until(reason, || {
            cluster.metric("eu-1", "tidings_requests_total", &[&format!("reason=\"{reason}\"")]) > 0.0
        });
        assert_recorded(&cluster, "eu-1", Ipv4Addr::LOCALHOST, reason);
    };

    drop(send(b""));
    expect("no_request");
    let _open = send(b"\x16\x03\x01\x00\x04\x01\x00\x00\x00\r\n\r\n");
    expect("tls_off");
    let _open = send(b"PROXY TCP4 198.51.100.7 192.0.2.1 56324 443\r\nGET / HTTP/1.1\r\n\r\n");
    expect("untrusted_proxy_header");
    assert!(websocket_client::Client::connect_with(node, &[]).is_err());
    expect("webtorrent_off");
    let query = "info_hash=short&peer_id=-qB5000-123456789012&port=6881";
    http::get(node, &format!("/announce?{query}"));
    expect("bad_parameter");
    assert_eq!(cluster.metric("eu-1", "tidings_requests_total", &["action=\"announce\"", "bad_parameter"]), 1.0);
    wait_for_line(&cluster, "eu-1", "lookup 127.0.0.1", &["percent-encoded\" to qbittorrent"]);
    let idle: Vec<_> = (0..80).map(|_| send(b"G")).collect();
    expect("evicted");
    drop(idle);

    let stranger = UdpSocket::bind("127.0.0.1:0").unwrap();
    stranger.send_to(&leecher(1001).bytes(Client::new(node).id, 1), node).unwrap();
    expect("bad_connection_id");
    let proxy_header = [&[0x56, 0xEC][..], &[0; 36]].concat();
    stranger.send_to(&[proxy_header, head(CONNECT_MAGIC, CONNECT, 1)].concat(), node).unwrap();
    wait_until("the header is noticed", || {
        cluster.metric("eu-1", "tidings_requests_total", &["udp", "untrusted_proxy_header"]) > 0.0
    });

    let limit = Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) };
    wait_until("an accept fails", || {
        let before = prlimit(Some(cluster.pid("eu-1")), Resource::Nofile, limit).unwrap();
        let _waiting = send(b"G");
        sleep(PACE);
        // The admin API needs a descriptor too.
        prlimit(Some(cluster.pid("eu-1")), Resource::Nofile, before).unwrap();
        cluster.metric("eu-1", "tidings_requests_total", &["accept_failed"]) > 0.0
    });
}
