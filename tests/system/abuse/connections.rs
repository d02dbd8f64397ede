//! Whose connections are closed: those of the largest consumer and of blocked hosts, and no others.

use std::io::Write;
use std::net::{IpAddr, Ipv6Addr, TcpStream};
use std::time::{Duration, Instant};

use tidings_testkit::figures::Figures;
use tidings_testkit::hostile::Target;
use tidings_testkit::http::Connection;
use tidings_testkit::websocket_client::{Client, announce};

use super::nodes::{self, NODES};
use super::{TIMEOUT, connect, get, honest_host, in_slash_24, in_slash_48, upgrade, with_public_addresses};

/// How clients reach the node.
#[derive(Clone, Copy)]
enum Path {
    Direct,
    ProxyHeader,
    ProxyProtocol,
}

impl Path {
    fn settings(self) -> &'static [&'static str] {
        match self {
            Self::Direct => &[],
            Self::ProxyHeader => &["announce.trusted_proxies=['203.0.113.1/32']"],
            Self::ProxyProtocol => &["announce.trusted_proxies=['203.0.113.1/32']", "announce.proxy_protocol=true"],
        }
    }

    fn open(self, target: &Target, client: IpAddr) -> anyhow::Result<Client> {
        let proxy = in_slash_24(0);
        match self {
            Self::Direct => upgrade(connect(client, &target.frontends)?, &[]),
            Self::ProxyHeader => {
                upgrade(connect(proxy, &target.frontends)?, &[("x-forwarded-for", &client.to_string())])
            }
            Self::ProxyProtocol => {
                let mut stream = connect(proxy, &target.frontends)?;
                let header = match client {
                    IpAddr::V4(_) => format!("PROXY TCP4 {client} {proxy} 50000 443\r\n"),
                    IpAddr::V6(_) => format!("PROXY TCP6 {client} {} 50000 443\r\n", Ipv6Addr::LOCALHOST),
                };
                stream.write_all(header.as_bytes())?;
                upgrade(stream, &[])
            }
        }
    }
}

#[track_caller]
fn assert_served(client: &mut Client, peer: &str) {
    let reply = client.request(&announce("torrent", peer, 0, 0));
    assert!(reply.get("complete").is_some(), "{peer}: {reply}");
}

/// Seventeen /64s of one prefix open three times as many sockets as the node allows.
fn check_crowding(path: Path) {
    const LIMIT: usize = 100;
    let limit = format!("limits.max_http_connections={LIMIT}");
    let (cluster, [target, _]) = nodes::start(&[&[limit.as_str()], path.settings()].concat(), &[]);
    let join = |host: usize, peer: &str| {
        let mut client = path.open(&target, honest_host(host)).unwrap();
        assert_served(&mut client, peer);
        client
    };
    let mut live: Vec<_> = (0..50).map(|number| join(number / 5, &number.to_string())).collect();

    let crowd: Vec<_> = (0..3 * LIMIT).filter_map(|number| path.open(&target, in_slash_48(number % 17)).ok()).collect();
    assert!(live.len() + crowd.len() >= LIMIT, "only {} sockets were opened, so the node was never full", crowd.len());

    let _newcomer = join(50, "newcomer");
    for (number, client) in live.iter_mut().enumerate() {
        assert_served(client, &number.to_string());
    }
    let lookup = |host: usize| cluster.json(NODES[0], &format!("lookup {}", in_slash_48(host))).to_string();
    // With so low a limit, the limit is named rather than the prefix.
    assert!((0..17).any(|host| lookup(host).contains("\"connection_limit\"")), "{}", lookup(0));
}

#[test]
#[ignore = "needs root, ip"]
fn one_prefix_cannot_evict_live_sockets() {
    with_public_addresses(|| check_crowding(Path::Direct));
}

#[test]
#[ignore = "needs root, ip"]
fn one_prefix_cannot_evict_live_sockets_behind_a_proxy_header() {
    with_public_addresses(|| check_crowding(Path::ProxyHeader));
}

#[test]
#[ignore = "needs root, ip"]
fn one_prefix_cannot_evict_live_sockets_behind_the_proxy_protocol() {
    with_public_addresses(|| check_crowding(Path::ProxyProtocol));
}

/// Opens a WebSocket and a kept-alive connection, and uses both.
fn open_both(source: IpAddr, target: &Target) -> (Client, Connection) {
    let mut websocket = upgrade(connect(source, &target.frontends).unwrap(), &[]).unwrap();
    websocket.scrape("torrent");
    let mut kept_alive = Connection::over(connect(source, &target.frontends).unwrap());
    get(&mut kept_alive, "/");
    (websocket, kept_alive)
}

#[track_caller]
fn wait_until_closed(stream: &TcpStream) {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    Connection::over(stream).wait_closed();
}

#[test]
#[ignore = "needs root, ip"]
fn block_closes_the_connections_of_a_host_on_all_nodes() {
    with_public_addresses(|| {
        let (cluster, targets) = nodes::start(&[], &[]);
        let open_everywhere = |source: IpAddr| targets.each_ref().map(|target| open_both(source, target));
        let blocked = [in_slash_24(0), in_slash_48(0)].map(open_everywhere);
        let neighbours = [in_slash_24(1), in_slash_48(1)].map(open_everywhere);

        for network in ["203.0.113.1/32", "2001:db8:bad::/64"] {
            cluster.try_run(NODES[0], &format!("acl add blocked-networks {network} --reason abuse"), "").unwrap();
        }
        let start = Instant::now();
        for (websocket, kept_alive) in blocked.iter().flatten() {
            wait_until_closed(websocket.0.get_ref());
            wait_until_closed(&kept_alive.stream);
        }
        let mut figures = Figures::default();
        figures.within("time until all are closed", start.elapsed(), Duration::from_secs(5));
        for (mut websocket, mut kept_alive) in neighbours.into_iter().flatten() {
            websocket.scrape("torrent");
            get(&mut kept_alive, "/");
        }
        figures.assert_passed();
    });
}
