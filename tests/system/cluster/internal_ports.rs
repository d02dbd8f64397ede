//! Attacks on the gossip and RPC ports, with and without valid keys.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use tidings_cluster::gossip_transport::seal::VERSION;
use tidings_cluster::link::VERSIONS;
use tidings_cluster::node_verifier::server_name;
use tidings_cluster::rpc::{self, Hello, Opening, TrackerRequest};
use tidings_cluster::{KeyDir, NodeId, key_dir};
use tidings_common::clock::SystemClock;
use tidings_common::identity::{ClusterId, Label, Mode};
use tidings_config::Settings;
use tidings_node::server::Secret;
use tidings_protocol::InfoHash;
use tidings_testkit::cluster::{Cluster, SIX_NODES};
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::load::Load;
use tidings_testkit::network::Network;
use tidings_testkit::route::Route;
use tidings_testkit::wait::{wait_for, wait_until};

use super::under_attack::check_peak_memory;

const IO_TIMEOUT: Duration = Duration::from_secs(60);

// RPC frame kinds.
const WELCOME: u8 = 2;
const REQUEST: u8 = 4;
const REJECT: u8 = 8;

fn check(cluster: &Cluster, nodes: &[&str], load: Load) {
    let mut figures = Figures::default();
    load.finish().check(&mut figures, 0);
    for node in nodes {
        assert!(cluster.is_ready(node), "{node}: {:#}", cluster.status(node));
    }
    check_peak_memory(&mut figures, cluster, nodes);
    figures.assert_passed();
}

#[test]
#[ignore = "slow"]
fn rejects_unauthenticated_and_replayed_gossip() {
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    // A passive seed captures valid datagrams, sealed with the node's key.
    let net = cluster.network.prefix();
    let listener = UdpSocket::bind(format!("{net}9.9:7071")).unwrap();
    listener.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    cluster.start_node_with("eu-1", &[format!("cluster.seeds=[\"{net}9.9:7071\"]")]);
    let mut buffer = [0; 65_536];
    let mut receive = || listener.recv(&mut buffer).ok().map(|length| buffer[..length].to_vec());
    let captured = [(); 3].map(|()| wait_for("eu-1 gossips with its seed", &mut receive));
    cluster.signal("eu-1", Signal::KILL);
    cluster.start_nodes(&SIX_NODES);
    let seconds = choose(8, 30);
    let load = Load::background(&cluster, &SIX_NODES, seconds);
    let mut rng = StdRng::seed_from_u64(8);
    let attacker = UdpSocket::bind(format!("{net}9.8:0")).unwrap();
    let end = Instant::now() + Duration::from_secs(seconds - 2);
    let mut sent = 0u64;
    while Instant::now() < end {
        for node in SIX_NODES {
            let mut datagram = vec![0u8; rng.random_range(0..1500)];
            rng.fill(&mut datagram[..]);
            match sent % 4 {
                // Noise.
                0 => {}
                // Noise with a valid version, which fails decryption.
                1 => _ = datagram.first_mut().map(|first| *first = VERSION),
                // A valid datagram with one bit flipped.
                2 => {
                    datagram.clone_from(&captured[sent as usize % captured.len()]);
                    let at = rng.random_range(1..datagram.len());
                    datagram[at] ^= 1 << rng.random_range(0..8u32);
                }
                // A replay.
                _ => datagram.clone_from(&captured[sent as usize % captured.len()]),
            }
            // The socket buffer may be full.
            let _ = attacker.send_to(&datagram, cluster.gossip(node));
        }
        sent += 1;
        if sent.is_multiple_of(choose(5, 50)) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    println!("{} datagrams", sent * 6);
    for node in SIX_NODES {
        let count = |outcome: &str| cluster.metric(node, "tidings_gossip_datagrams_total", &[outcome]);
        for name in ["malformed", "bad_key_or_cluster", "replayed"] {
            wait_until(&format!("{node} counts datagrams as {name}"), || count(&format!("outcome=\"{name}\"")) > 10.0);
        }
        for reason in ["malformed datagram", "compare gossip.keys", "replayed datagram"] {
            // The log is rate-limited.
            wait_until(&format!("{node} logs {reason:?}"), || cluster.count_log_lines(node, reason) > 0);
            assert!(cluster.count_log_lines(node, reason) < 10, "{node}: {}", cluster.log(node));
        }
    }
    check(&cluster, &SIX_NODES, load);
}

/// An RPC connection authenticated with the keys of a node, which need not be a member.
pub(super) struct Insider(StreamOwned<ClientConnection, TcpStream>);

impl Insider {
    /// Returns `None` if the node rejects the handshake.
    pub(super) fn open(cluster: &Cluster, to: &str, from: &str) -> Option<Self> {
        let files = client_config(cluster, from);
        let name = server_name(&NodeId::from(to)).unwrap();
        let socket = Route::to(cluster.rpc(to)).timeout(IO_TIMEOUT).tcp().unwrap();
        let mut stream = StreamOwned::new(ClientConnection::new(files, name).unwrap(), socket);
        let mut settings = Settings::default();
        settings.cluster.keys_dir = Some(cluster.dir.path().join("keys").join(from));
        let secret = Secret::load(&settings).unwrap().fingerprint();
        let opening = Opening {
            hello: Hello {
                cluster: "example".into(),
                node: from.into(),
                region: "eu".into(),
                incarnation: u64::MAX,
                versions: VERSIONS,
                partitions: 256,
                replicas: 2,
                peer_ttl: settings.without_stored().announce.peer_ttl_secs(),
                secret,
                label: Label { id: ClusterId(secret), mode: Mode::Public },
            },
            class: tidings_cluster::link::Class::Request,
            index: 0,
            target: to.into(),
            target_incarnation: cluster.member(to, to)["incarnation"].as_u64().unwrap(),
        };
        let mut bytes = Vec::new();
        rpc::write_hello(&mut bytes, &opening, 4096).unwrap();
        stream.write_all(&bytes).ok()?;
        let mut insider = Self(stream);
        (insider.read_frame_kind()? == WELCOME).then_some(insider)
    }

    /// Consumes one frame and returns its kind, or `None` if the connection failed.
    fn read_frame_kind(&mut self) -> Option<u8> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length).ok()?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut frame).ok()?;
        Some(frame[0])
    }

    /// Sends `bytes` and returns whether the node then closes the connection.
    pub(super) fn closes_after(mut self, bytes: &[u8]) -> bool {
        if self.0.write_all(bytes).and_then(|()| self.0.flush()).is_err() {
            return true;
        }
        let mut buffer = [0; 4096];
        loop {
            match self.0.read(&mut buffer) {
                Ok(0) => return true,
                Ok(_) => {}
                Err(e) => return !matches!(e.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut),
            }
        }
    }
}

/// Loads the TLS client configuration of a node, even a revoked one.
fn client_config(cluster: &Cluster, node: &str) -> Arc<ClientConfig> {
    let dir = cluster.dir.path().join("keys").join(node);
    // Loading fails if the revocation list names the node.
    let list = dir.join(key_dir::CRL);
    let hidden = list.with_extension("hidden");
    let revoked = std::fs::rename(&list, &hidden).is_ok();
    let files = KeyDir::load(&dir, &NodeId::from(node), &SystemClock::start()).unwrap();
    if revoked {
        std::fs::rename(&hidden, &list).unwrap();
    }
    files.client
}

fn rejected(cluster: &Cluster, reason: &str) -> f64 {
    cluster.metric("eu-1", "tidings_rpc_inbound_rejected_total", &[&format!("reason=\"{reason}\"")])
}

#[test]
#[ignore = "slow"]
fn rejects_invalid_handshakes_and_frames() {
    let nodes = &SIX_NODES[..2];
    let cluster = Cluster::start(nodes, &[]);
    let load = Load::background(&cluster, nodes, 12);

    // Unauthenticated: noise, HTTP, or silence.
    let before = rejected(&cluster, "handshake") + rejected(&cluster, "limit");
    let mut rng = StdRng::seed_from_u64(9);
    let mut open = Vec::new();
    for number in 0..choose(40, 400) {
        let mut stream = TcpStream::connect(cluster.rpc("eu-1")).unwrap();
        let mut noise = vec![0u8; rng.random_range(1..4000)];
        rng.fill(&mut noise[..]);
        // The node may have closed already.
        let _ = match number % 3 {
            0 => stream.write_all(&noise),
            1 => stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"),
            _ => Ok(()),
        };
        open.push(stream);
    }
    wait_until("all unauthenticated connections are rejected", || {
        rejected(&cluster, "handshake") + rejected(&cluster, "limit") >= before + open.len() as f64
    });
    drop(open);

    // Authenticated: frames with an invalid length or kind.
    let header = |length: u32, kind: u8| {
        let mut bytes = length.to_be_bytes().to_vec();
        bytes.extend([kind, 0]);
        bytes.extend(7u64.to_be_bytes());
        bytes
    };
    let before = rejected(&cluster, "malformed");
    let request = |body: &[u8]| [&header(18 + body.len() as u32, REQUEST)[..], &1u64.to_be_bytes(), body].concat();
    for (what, bytes) in [
        ("a frame of 4 GiB", header(u32::MAX, REQUEST)),
        ("a frame above the limit", header((1 << 20) + 1, REQUEST)),
        ("a frame without a header", header(0, REQUEST)),
        ("a frame of an unknown kind", header(10, 99)),
    ] {
        let insider = Insider::open(&cluster, "eu-1", "eu-9").unwrap();
        assert!(insider.closes_after(&bytes), "{what} leaves the connection open");
    }
    wait_until("all four are counted", || rejected(&cluster, "malformed") >= before + 4.0);
    // A valid frame with an invalid body, addressed to another incarnation of the node.
    let mut insider = Insider::open(&cluster, "eu-1", "eu-9").unwrap();
    insider.0.write_all(&request(&[0xc1; 64])).unwrap();
    assert_eq!(insider.read_frame_kind(), Some(REJECT));
    check(&cluster, nodes, load);
}

#[test]
#[ignore = "slow"]
fn disconnects_member_that_stops_reading() {
    let nodes = &SIX_NODES[..2];
    // Only members get large replies. The test impersonates a gateway node, whose loss costs no replica.
    let mut cluster = Cluster::new(Network::loopback(), &[]);
    for node in nodes.iter() {
        cluster.start_node(node);
    }
    cluster.start_node_with("eu-3", &["cluster.weight=0".into()]);
    cluster.wait_ready_at(nodes);
    cluster.signal("eu-3", Signal::KILL);
    let load = Load::background(&cluster, nodes, choose(12, 30));
    let mut insider = Insider::open(&cluster, "eu-1", "eu-3").unwrap();
    let incarnation = cluster.member("eu-1", "eu-1")["incarnation"].as_u64().unwrap();
    let info_hashes: Vec<u8> = (0..2000u32).flat_map(|number| InfoHash([number as u8; 20]).0).collect();
    let request = TrackerRequest::Scrape { info_hashes: info_hashes.into() };
    let mut bytes = Vec::new();
    rpc::write_request(&mut bytes, 1, incarnation, &request, &[], 1 << 20).unwrap();
    let before = rejected(&cluster, "slow");
    let end = Instant::now() + Duration::from_secs(choose(8, 20));
    let mut sent = 0;
    while Instant::now() < end && insider.0.write_all(&bytes).is_ok() {
        sent += 1;
    }
    println!("{sent} requests for 2000 swarms without reading; disconnected {}", rejected(&cluster, "slow") - before);
    wait_until("the slow reader is disconnected", || {
        let _ = insider.0.write_all(&bytes);
        rejected(&cluster, "slow") > before
    });
    wait_until("the disconnect is logged", || cluster.count_log_lines("eu-1", "replies are not being read") == 1);
    check(&cluster, nodes, load);
}
