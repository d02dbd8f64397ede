//! Clients behind a forwarder that speaks the Simple Proxy Protocol.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::thread;

use tidings_protocol::answered_by::WHICH_NODE;
use tidings_testkit::udp_client::{CONNECT, CONNECT_MAGIC, Client, HASH, SCRAPE, be32, head, leecher};

use super::node::{Node, settings};

const PROXY: &str = "127.0.0.9";

fn mapped(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

/// The header before a datagram of a client, as the protocol's specification describes it.
fn header(client: SocketAddr, proxy: SocketAddr) -> Vec<u8> {
    let [client_ip, proxy_ip] = [client, proxy].map(|addr| mapped(addr.ip()).octets());
    [&[0x56, 0xEC][..], &client_ip, &proxy_ip, &client.port().to_be_bytes(), &proxy.port().to_be_bytes()].concat()
}

/// Forwards the datagrams of clients to a tracker, and its replies to the clients that their headers name. Ends with the test.
fn forwarder(tracker: SocketAddr) -> SocketAddr {
    let outside = UdpSocket::bind("127.0.0.8:0").unwrap();
    let inside = UdpSocket::bind((PROXY, 0)).unwrap();
    inside.connect(tracker).unwrap();
    let addr = outside.local_addr().unwrap();
    let (to_clients, to_tracker) = (outside.try_clone().unwrap(), inside.try_clone().unwrap());
    thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok((length, client)) = outside.recv_from(&mut buffer) {
            to_tracker.send(&[&header(client, addr), &buffer[..length]].concat()).unwrap();
        }
    });
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length) = inside.recv(&mut buffer) {
            assert!(length > 38 && buffer[..2] == [0x56, 0xEC], "a reply has a header as well");
            let client = Ipv6Addr::from(<[u8; 16]>::try_from(&buffer[2..18]).unwrap());
            let port = u16::from_be_bytes([buffer[34], buffer[35]]);
            to_clients.send_to(&buffer[38..length], (client.to_canonical(), port)).unwrap();
        }
    });
    addr
}

/// A node that serves clients of a forwarder.
fn node() -> Node {
    let mut settings = settings();
    settings.announce.udp_proxied = vec!["127.0.0.1:0".parse().unwrap()];
    settings.announce.trusted_proxies = vec![format!("{PROXY}/32").parse().unwrap()];
    Node::start(settings)
}

#[test]
fn clients_behind_a_forwarder_are_counted_and_learn_which_node_answers() {
    let node = node();
    let context = &node.get().context().udp;
    let client = Client::new(forwarder(node.get().addrs().udp_proxied[0]));
    let question = [&head(client.id, SCRAPE, 9)[..], &WHICH_NODE.0].concat();
    assert_eq!(client.error(&question), context.answered_by.to_string());
    // One of sixteen is counted, at random.
    let is_counted = |_| {
        client.announce(&leecher(7001));
        context.access.stats().programs()["transmission"] > 0
    };
    assert!((0..1000).any(is_counted));
}

#[test]
fn clients_behind_a_forwarder_are_known_by_their_own_addresses() {
    let node = node();
    let (direct, proxied) = (node.get().addrs().udp[0], node.get().addrs().udp_proxied[0]);
    let proxy = forwarder(proxied);

    let [one, two] = ["127.3.0.1", "127.3.0.2"].map(|ip| Client::from_address(proxy, ip.parse::<IpAddr>().unwrap()));
    assert_eq!(one.announce(&leecher(7001)).peers, []);
    assert_eq!(two.announce(&leecher(7002)).peers, ["127.3.0.1:7001".parse().unwrap()]);
    assert_eq!(one.scrape(&[HASH]), [[0, 0, 2]]);
    assert!(one.error(&leecher(7001).bytes(one.id ^ 1, 5)).contains("connection id"), "ids are those of the client");
    let mut seen = Client::new(direct).announce(&leecher(7003)).peers;
    seen.sort();
    assert_eq!(seen, ["127.3.0.1:7001", "127.3.0.2:7002"].map(|addr| addr.parse().unwrap()));

    // A stranger cannot name another client, and a proxy must name one.
    let connect = head(CONNECT_MAGIC, CONNECT, 1);
    let forged = [&header("203.0.113.9:7000".parse().unwrap(), proxy)[..], &connect].concat();
    for (from, datagram) in [("127.0.0.7", &forged), (PROXY, &connect)] {
        let socket = UdpSocket::bind((from, 0)).unwrap();
        socket.connect(proxied).unwrap();
        socket.set_read_timeout(Some(std::time::Duration::from_millis(300))).unwrap();
        socket.send(datagram).unwrap();
        assert!(socket.recv(&mut [0; 100]).is_err(), "{from} is answered");
    }
    assert!(be32(&forged[38..]) == 0x417, "it was a request");
}
