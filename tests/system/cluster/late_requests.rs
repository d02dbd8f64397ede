//! Announces queued at a paused or starting node must not override newer announces sent to another node.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::thread::sleep;
use std::time::Duration;

use procfs::process::Process;
use rustix::process::Signal;
use socket2::{Domain, Socket, Type};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::udp_client::{Announce, COMPLETED, Client, Reply, STOPPED, leecher};
use tidings_testkit::udp_proxy::{PROXY_IP, header};
use tidings_testkit::wait::{assert_converges, wait_until};

/// Long enough for a client to time out and for the node to detect the pause.
const PAUSE_DURATION: Duration = Duration::from_millis(2_000);
/// Enough swarms that each node owns some.
const SWARMS: u8 = 12;

/// Returns the client address. It is the same towards both nodes, because it identifies the peers.
fn client_addr(cluster: &Cluster) -> SocketAddr {
    format!("{}9.9:0", cluster.network.prefix()).parse().unwrap()
}

fn client(cluster: &Cluster, node: &str) -> Client {
    Client::from_address(cluster.announce(node), client_addr(cluster).ip())
}

/// Queues an announce per peer at the paused eu-1, sends a newer one to eu-2, and checks that the newer one wins.
fn check_newer_announce_wins<T>(transport: &str, send_old: impl Fn(&Cluster, &Client, &Announce) -> T) {
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &["cluster.ack=replica"]);
    let [paused, other] = ["eu-1", "eu-2"].map(|node| client(&cluster, node));
    let peer = |swarm: u8| Announce { info_hash: [swarm; 20], ..leecher(1_000) };
    for swarm in 0..SWARMS {
        paused.announce(&peer(swarm));
    }

    cluster.signal("eu-1", Signal::STOP);
    // The signal takes effect with a delay; the announces below must arrive after that.
    wait_until("all threads of eu-1 are stopped", || {
        let mut threads = Process::new(cluster.pid("eu-1").cast_signed()).unwrap().tasks().unwrap().flatten();
        threads.all(|thread| thread.stat().is_ok_and(|stat| stat.state == 'T'))
    });
    let waiting: Vec<_> = (0..SWARMS).map(|swarm| send_old(&cluster, &paused, &peer(swarm))).collect();
    sleep(PAUSE_DURATION);
    for swarm in 0..SWARMS {
        let event = if swarm % 2 == 0 { COMPLETED } else { STOPPED };
        other.announce(&Announce { event, left: 0, ..peer(swarm) });
    }
    cluster.resume("eu-1");
    let labels = [format!("transport=\"{transport}\""), "reason=\"late\"".into()];
    let labels = labels.each_ref().map(String::as_str);
    wait_until("eu-1 counts late requests", || cluster.metric("eu-1", "tidings_requests_total", &labels) > 0.0);
    cluster.wait_ready();
    drop(waiting);

    for (swarm, client) in (0..SWARMS).flat_map(|swarm| [(swarm, &paused), (swarm, &other)]) {
        // The observer is a leecher, so that seeders are returned too.
        assert_converges(&format!("swarm {swarm}"), if swarm % 2 == 0 { (1, true) } else { (0, false) }, || {
            let Reply { seeders, peers, .. } = client.announce(&Announce { port: 2_000, ..peer(swarm) });
            (seeders, peers.iter().any(|peer| peer.port() == 1_000))
        });
    }
}

/// Queues an announce at eu-1 while it starts, stops the peer at eu-2, and checks that the peer stays away.
fn check_startup_drops_announce<T>(settings: fn(&Cluster) -> Vec<String>, send_old: fn(&Cluster, &Client) -> T) {
    let mut cluster = Cluster::start(&["eu-1", "eu-2"], &[]);
    let [starting, other] = ["eu-1", "eu-2"].map(|node| client(&cluster, node));
    cluster.signal("eu-1", Signal::TERM);
    cluster.wait_for_exit("eu-1");

    // The admin port is bound last, and well before the node has joined.
    cluster.start_node_with("eu-1", &settings(&cluster));
    let admin = SocketAddr::new(cluster.announce("eu-1").ip(), 7070);
    while TcpStream::connect(admin).is_err() {
        assert!(cluster.is_alive("eu-1"), "{}", cluster.log("eu-1"));
        sleep(Duration::from_millis(1));
    }
    cluster.signal("eu-1", Signal::STOP);
    sleep(PAUSE_DURATION);
    let _waiting = send_old(&cluster, &starting);
    other.announce(&Announce { event: STOPPED, ..leecher(1_000) });
    cluster.signal("eu-1", Signal::CONT);
    cluster.wait_ready();

    let count = |label: &str| cluster.metric("eu-1", "tidings_requests_total", &[label]);
    wait_until("eu-1 has read the announce", || count("action=\"announce\"") + count("reason=\"late\"") > 0.0);
    assert_eq!(count("reason=\"late\""), 1.0);
    assert_eq!(other.announce(&leecher(2_000)).peers, []);
}

fn send_udp(client: &Client, announce: &Announce) {
    client.socket.send(&announce.bytes(client.id, 7)).unwrap();
}

fn send_http(cluster: &Cluster, announce: &Announce) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&client_addr(cluster).into()).unwrap();
    socket.connect(&cluster.announce("eu-1").into()).unwrap();
    let mut connection = TcpStream::from(socket);
    let escaped = |bytes: &[u8]| bytes.iter().map(|byte| format!("%{byte:02x}")).collect::<String>();
    write!(
        connection,
        "GET /announce?info_hash={}&peer_id={}&port={}&uploaded=0&downloaded=0&left=1 HTTP/1.1\r\nHost: t\r\n\r\n",
        escaped(&announce.info_hash),
        escaped(&announce.peer_id),
        announce.port
    )
    .unwrap();
    connection
}

#[test]
#[ignore = "slow"]
fn udp_announce_queued_during_startup_cannot_override_newer() {
    check_startup_drops_announce(|_| Vec::new(), |_, client| send_udp(client, &leecher(1_000)));
}

#[test]
#[ignore = "slow"]
fn http_announce_queued_during_startup_cannot_override_newer() {
    check_startup_drops_announce(|_| Vec::new(), |cluster, _| send_http(cluster, &leecher(1_000)));
}

#[test]
#[ignore = "slow"]
fn proxied_announce_queued_during_startup_cannot_override_newer() {
    fn listener(cluster: &Cluster) -> SocketAddr {
        SocketAddr::new(cluster.announce("eu-1").ip(), 6970)
    }
    let settings = |cluster: &Cluster| {
        vec![
            format!("announce.udp_proxy_listen=[\"{}\"]", listener(cluster)),
            format!("announce.trusted_proxies=[\"{PROXY_IP}/32\"]"),
        ]
    };
    check_startup_drops_announce(settings, |cluster, client| {
        let header = header(client.socket.local_addr().unwrap(), listener(cluster));
        let datagram = [header, leecher(1_000).bytes(client.id, 7)].concat();
        UdpSocket::bind((PROXY_IP, 0)).unwrap().send_to(&datagram, listener(cluster)).unwrap();
    });
}

#[test]
#[ignore = "slow"]
fn late_udp_announce_cannot_override_newer() {
    check_newer_announce_wins("udp", |_, client, old| send_udp(client, old));
}

#[test]
#[ignore = "slow"]
fn late_http_announce_cannot_override_newer() {
    check_newer_announce_wins("http", |cluster, _, old| send_http(cluster, old));
}
