//! Clients that go without service outside of any request: in handshakes, at limits, in the kernel and on the way.

use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::Arc;
use std::thread::{scope, sleep};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use socket2::{Domain, Socket, Type};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::network::{Namespaces, Network};
use tidings_testkit::udp_client::{CONNECT, CONNECT_MAGIC, Client, head, leecher, next_transaction};
use tidings_testkit::wait::{wait_for_ok, wait_until};
use tidings_testkit::{http, websocket_client};
use tokio_util::sync::CancellationToken;

use super::{Fault, assert_line, public, run, wait_for_line, waterfall};
use crate::private::Site;
use crate::real_clients::process::Process;

/// Time between two requests of a client.
const PACE: Duration = Duration::from_millis(250);

/// Lets each client repeat its `request` on a thread of its own while `test` runs.
fn with_traffic<C: Sync>(clients: &[C], request: impl Fn(&C) + Sync, test: impl FnOnce()) {
    let stop = CancellationToken::new();
    scope(|threads| {
        for client in clients {
            let stop = &stop;
            let request = &request;
            threads.spawn(move || {
                while !stop.is_cancelled() {
                    request(client);
                    sleep(PACE);
                }
            });
        }
        let _stop = stop.clone().drop_guard();
        test();
    });
}

#[track_caller]
fn wait_until_cleared(site: &Site, node: &str) {
    wait_for_ok("no clients are affected", || {
        sleep(PACE);
        let (_, text) = run(site, node, "status");
        if text.contains("clients_affected") { Err(text) } else { Ok(()) }
    });
}

/// Asserts that a reason has a row in the lookup of `client`, and a trace.
#[track_caller]
fn assert_recorded(site: &Site, node: &str, client: Ipv4Addr, reason: &str) {
    wait_for_line(site, node, &format!("lookup {client}"), &[node, reason]);
    assert_line(&waterfall(site, node, &format!("lookup {client}"), &[node, reason]), &[reason]);
}

fn pid(site: &Site, node: &str) -> Pid {
    Pid::from_raw(site.pid(node).cast_signed()).unwrap()
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn uplink_loses_replies() {
    let site = public(Network::Namespaces(Namespaces::new(&["eu"])), &["eu-1", "eu-2"], &[]);
    let namespaces = site.network.namespaces();
    let mut clients = Vec::new();
    for host in 1..=12 {
        let address = Ipv4Addr::new(198, 51, 100, host);
        namespaces.add_address("eu", address);
        for node in ["eu-1", "eu-2"] {
            let client = site.network.enter("eu", || Client::from_address(site.announce(node), address));
            client.socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            clients.push(client);
        }
    }
    let announce = |client: &Client| {
        let request = leecher(1).bytes(client.id, next_transaction());
        let _ = (0..3).find_map(|_| client.request(&request));
    };
    let lose_replies = |change: &str| {
        let node = site.network.ip("eu-2");
        let rule =
            format!("{change} INPUT -s {node} -d 198.51.100.0/24 -m statistic --mode nth --every 4 --packet 0 -j DROP");
        namespaces.iptables("eu", &rule.split(' ').collect::<Vec<_>>());
    };
    with_traffic(&clients, announce, || {
        lose_replies("-A");
        let mut fault = Fault::planted("lost replies");
        fault.is_named(&site, "eu-1", "status", &["clients_affected", "eu-2", "retransmission"]);
        fault.is_named(&site, "eu-1", "lookup 198.51.100.1", &["eu-2", "retransmission"]);
        waterfall(&site, "eu-1", "trace --refused", &["eu-2", "retransmission"]);
        fault.blames_only(&site, "eu-1", &["eu-2"]);
        lose_replies("-D");
        wait_until_cleared(&site, "eu-1");
    });
}

#[test]
#[ignore = "needs root, ip, iptables"]
fn host_drops_packets() {
    let site = public(Network::Namespaces(Namespaces::new(&["eu"])), &["eu-1", "eu-2"], &[]);
    let namespaces = site.network.namespaces();
    let address = Ipv4Addr::new(198, 51, 100, 1);
    namespaces.add_address("eu", address);
    let add_rule = |rule: &str| namespaces.iptables("eu", &rule.split(' ').collect::<Vec<_>>());

    // The first SYN-ACK is lost.
    add_rule(
        "-A INPUT -d 198.51.100.1 -p tcp --tcp-flags SYN SYN -m statistic --mode nth --every 2 --packet 0 -j DROP",
    );
    let target = http::announce_target(&[1; 20], 1, "");
    wait_until("an HTTP client has to repeat itself", || {
        site.network.enter("eu", || http::get_from(address.into(), site.announce("eu-1"), &target));
        site.metric("eu-1", "tidings_announce_warnings_total", &["retransmission"]) > 0.0
    });
    wait_for_line(&site, "eu-1", &format!("lookup {address}"), &["eu-1", "retransmission"]);

    let client = site.network.enter("eu", || Client::from_address(site.announce("eu-1"), address));
    add_rule("-A OUTPUT -d 198.51.100.1 -p udp -j DROP");
    client.socket.send(&leecher(1).bytes(client.id, next_transaction())).unwrap();
    assert_recorded(&site, "eu-1", address, "send_denied");
    let connect = |client: &Client| _ = client.socket.send(&head(CONNECT_MAGIC, CONNECT, next_transaction()));
    with_traffic(std::slice::from_ref(&client), connect, || {
        let mut fault = Fault::planted("blocked replies");
        fault.is_named(&site, "eu-1", "status", &["requests_failing", "eu-1", "connect_unsent"]);
    });

    kill_process(pid(&site, "eu-1"), Signal::STOP).unwrap();
    // Twice the largest receive buffer.
    for _ in 0..1024 {
        client.socket.send(&[0; 32 << 10]).unwrap();
    }
    kill_process(pid(&site, "eu-1"), Signal::CONT).unwrap();
    wait_until("the drops are counted", || {
        site.metric("eu-1", "tidings_requests_total", &["receive_queue_full"]) > 0.0
    });
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

#[test]
#[ignore = "slow"]
fn certificate_lacks_its_intermediate() {
    const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
    let new_key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(authority("root"), new_key()).unwrap();
    let intermediate = CertifiedIssuer::signed_by(authority("intermediate"), new_key(), &root).unwrap();
    let key = new_key();
    let leaf = CertificateParams::new(["tracker.example".to_owned()]).unwrap().signed_by(&key, &intermediate).unwrap();
    let chain = leaf.pem() + &intermediate.pem();

    let mut site = Site::from(Cluster::new(Network::loopback(), &[]));
    let [key_file, chain_file, leaf_file] = ["key.pem", "chain.pem", "leaf.pem"].map(|name| site.dir.path().join(name));
    fs::write(&key_file, key.serialize_pem()).unwrap();
    fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).unwrap();
    fs::write(&chain_file, &chain).unwrap();
    fs::write(&leaf_file, leaf.pem()).unwrap();
    for node in NODES {
        let cert_file = if node == "eu-2" { &leaf_file } else { &chain_file };
        site.launch(
            node,
            &[format!("tls.cert_file={}", cert_file.display()), format!("tls.key_file={}", key_file.display())],
        );
    }
    site.wait_ready();

    let mut roots = RootCertStore::empty();
    roots.add(root.der().clone()).unwrap();
    let builder = ClientConfig::builder_with_provider(tidings_common::tls::client_provider());
    let config = Arc::new(
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth(),
    );
    let handshake = |&(source, node): &(SocketAddr, SocketAddr)| {
        let mut socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&source.into()).unwrap();
        socket.connect(&node.into()).unwrap();
        let mut client = ClientConnection::new(config.clone(), "tracker.example".try_into().unwrap()).unwrap();
        let _ = client.complete_io(&mut socket);
    };
    let mut clients = Vec::new();
    for host in 1..=12 {
        clients.extend(NODES.map(|node| (SocketAddr::from(([127, 77, 0, host], 0)), site.announce(node))));
    }
    with_traffic(&clients, handshake, || {
        let mut fault = Fault::planted("incomplete chain");
        fault.is_named(&site, "eu-1", "status", &["clients_affected", "eu-2", "certificate_rejected"]);
        fault.is_named(&site, "eu-1", "lookup 127.77.0.1", &["eu-2", "certificate_rejected"]);
        let trace = waterfall(&site, "eu-1", "trace --refused", &["eu-2", "handshake", "certificate_rejected"]);
        assert_line(&trace, &["lack its intermediate"]);
        fault.blames_only(&site, "eu-1", &["eu-2"]);

        fs::write(&leaf_file, &chain).unwrap();
        kill_process(pid(&site, "eu-2"), Signal::HUP).unwrap();
        wait_until_cleared(&site, "eu-1");
    });
}

/// Starts an nginx that passes WebSockets from `front` on to `node`.
fn nginx(site: &Site, front: SocketAddr, node: &str) -> Process {
    let directory = site.dir.path();
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
    let config = format!(
        "pid nginx.pid; events {{ worker_connections 1000; }} http {{ access_log off; {} server {{ listen {front}; \
         location / {{ proxy_pass http://{}; proxy_bind {}; proxy_http_version 1.1; \
         proxy_set_header upgrade $http_upgrade; proxy_set_header connection upgrade; \
         proxy_set_header x-forwarded-for $http_x_viewer; }} }} }}",
        temporary.join(" "),
        site.announce(node),
        front.ip(),
    );
    fs::write(directory.join("nginx.conf"), config).unwrap();
    let mut command = Command::new("nginx");
    command.args(["-g", "daemon off; master_process off;", "-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory);
    let process = Process::start("nginx", command, directory);
    wait_until("nginx listens", || TcpStream::connect(front).is_ok());
    process
}

#[test]
#[ignore = "needs nginx"]
fn websockets_behind_an_untrusted_proxy() {
    const VIEWERS: u16 = 300;
    let mut site = public(Network::loopback(), &["eu-1", "eu-2"], &["announce.webtorrent=true"]);
    let front = SocketAddr::from((site.network.ip("eu-200"), 8080));
    let _nginx = nginx(&site, front, "eu-1");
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
    assert_eq!(site.metric("eu-1", "tidings_requests_total", &counted), f64::from(refused));
    with_traffic(
        &[VIEWERS],
        |viewer| drop(connect(*viewer)),
        || {
            fault.is_named(&site, "eu-1", "status", &["clients_affected", "announce.trusted_proxies"]);
        },
    );
    fault.is_named(&site, "eu-1", &format!("lookup {}", front.ip()), &["eu-1", "untrusted_proxy"]);
    fault.blames_only(&site, "eu-1", &["eu-1"]);

    site.signal("eu-1", Signal::KILL);
    site.launch("eu-1", &[format!("announce.trusted_proxies=[\"{}/32\"]", front.ip())]);
    site.wait_ready();
    assert_eq!(count_refused(), 0);
    assert_eq!(site.metric("eu-1", "tidings_announce_warnings_total", &["untrusted_proxy"]), 0.0);
}

#[test]
#[ignore = "slow"]
fn each_harm_is_counted_traced_and_looked_up() {
    let site = public(Network::loopback(), &["eu-1", "eu-2"], &["limits.max_http_connections=64"]);
    let node = site.announce("eu-1");
    let send = |bytes: &[u8]| {
        let mut stream = TcpStream::connect(node).unwrap();
        stream.write_all(bytes).unwrap();
        stream
    };
    let expect = |reason: &str| {
        wait_until(reason, || site.metric("eu-1", "tidings_requests_total", &[&format!("reason=\"{reason}\"")]) > 0.0);
        assert_recorded(&site, "eu-1", Ipv4Addr::LOCALHOST, reason);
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
    assert_eq!(site.metric("eu-1", "tidings_requests_total", &["action=\"announce\"", "bad_parameter"]), 1.0);
    wait_for_line(&site, "eu-1", "lookup 127.0.0.1", &["percent-encoded\" to qbittorrent"]);
    let idle: Vec<_> = (0..80).map(|_| send(b"G")).collect();
    expect("evicted");
    drop(idle);

    let stranger = UdpSocket::bind("127.0.0.1:0").unwrap();
    stranger.send_to(&leecher(1).bytes(Client::new(node).id, 1), node).unwrap();
    expect("bad_connection_id");
    let proxy_header = [&[0x56, 0xEC][..], &[0; 36]].concat();
    stranger.send_to(&[proxy_header, head(CONNECT_MAGIC, CONNECT, 1)].concat(), node).unwrap();
    wait_until("the header is noticed", || {
        site.metric("eu-1", "tidings_requests_total", &["udp", "untrusted_proxy_header"]) > 0.0
    });

    let limit = Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) };
    wait_until("an accept fails", || {
        let before = prlimit(Some(pid(&site, "eu-1")), Resource::Nofile, limit).unwrap();
        let _waiting = send(b"G");
        sleep(PACE);
        // The admin API needs a descriptor too.
        prlimit(Some(pid(&site, "eu-1")), Resource::Nofile, before).unwrap();
        site.metric("eu-1", "tidings_requests_total", &["accept_failed"]) > 0.0
    });
}
