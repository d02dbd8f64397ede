//! Real clients behind reverse proxies and on a path with a small MTU.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use tidings_testkit::http;
use tidings_testkit::process::Process;
use tidings_testkit::route::Route;
use tidings_testkit::routed_path::RoutedPath;
use tidings_testkit::torrent::Torrent;
use tidings_testkit::udp_client::{self, Announce, STARTED};
use tidings_testkit::wait::wait_until;

use super::client::Client::{self, Aria2, Libtorrent, Transmission};
use super::exchange;
use super::namespace::{Host, IPV4};
use super::tracker::{Scheme, Tracker};

/// The address from which proxies connect to the tracker.
const PROXY: &str = "10.77.0.9";
/// The port of the proxies.
const PORT: u16 = 8080;

/// A reverse proxy on [`IPV4`], and its way of passing on the client address.
#[derive(Clone, Copy, Debug)]
enum Proxy {
    /// With HAProxy's default HTTP check, `OPTIONS /`.
    Haproxy {
        forwarded: bool,
    },
    /// TCP mode. `send` is the `server` option that selects the PROXY protocol version, also for health checks.
    HaproxyTcp {
        send: &'static str,
    },
    Nginx,
}

impl Proxy {
    fn program(self) -> &'static str {
        match self {
            Self::Haproxy { .. } | Self::HaproxyTcp { .. } => "haproxy",
            Self::Nginx => "nginx",
        }
    }

    fn header(self) -> &'static str {
        match self {
            Self::Haproxy { forwarded: true } => "forwarded",
            _ => "x-forwarded-for",
        }
    }

    fn start(self, host: &Host, directory: &Path) -> Process {
        let tracker = Scheme::Http4.address();
        let directory_text = directory.display();
        let config = directory.join("proxy.conf");
        let mut command = host.command(Path::new(self.program()));
        let text = match self {
            Self::Haproxy { forwarded } => {
                let header =
                    if forwarded { "http-request set-header forwarded for=%[src]" } else { "option forwardfor" };
                command.arg("-db").arg("-f").arg(&config);
                format!(
                    "defaults\n mode http\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n\
                     listen tracker\n bind {}:{PORT}\n {header}\n option httpchk\n source {PROXY}\n \
                     server it {tracker} check inter 200ms fall 1\n",
                    IPV4.0
                )
            }
            Self::HaproxyTcp { send } => {
                command.arg("-db").arg("-f").arg(&config);
                format!(
                    "defaults\n mode tcp\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n\
                     listen tracker\n bind {}:{PORT}\n source {PROXY}\n \
                     server it {tracker} {send} check inter 200ms fall 1\n",
                    IPV4.0
                )
            }
            Self::Nginx => {
                command.args(["-g", "daemon off; master_process off;", "-e", "stderr", "-p"]).arg(directory).arg("-c");
                command.arg(&config);
                let temp: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
                    .map(|kind| format!("{kind}_temp_path {directory_text}/{kind};\n"))
                    .concat();
                format!(
                    "pid {directory_text}/nginx.pid;\nevents {{}}\nhttp {{\naccess_log off;\n{temp}\
                     server {{ listen {}:{PORT}; location / {{ proxy_pass http://{tracker}; proxy_bind {PROXY}; \
                     proxy_set_header x-forwarded-for $proxy_add_x_forwarded_for; }} }} }}\n",
                    IPV4.0
                )
            }
        };
        std::fs::write(config, text).unwrap();
        Process::start(self.program(), command)
    }
}

fn transfer_via_proxy(proxy: Proxy, seeder: Client, leecher: Client) {
    let directory = tempfile::tempdir().unwrap();
    let host = Host::new();
    host.ip(&["addr", "add", PROXY, "dev", "lo"]);
    let settings = [
        format!("announce.trusted_proxies=[\"{PROXY}/32\"]"),
        format!("announce.proxy_header={}", proxy.header()),
        format!("announce.proxy_protocol={}", matches!(proxy, Proxy::HaproxyTcp { .. })),
    ];
    let tracker = Tracker::start_with(&host, Scheme::Http4.address(), &settings);
    let _running = proxy.start(&host, directory.path());
    let front: SocketAddr = format!("{}:{PORT}", IPV4.0).parse().unwrap();
    let scrape = || host.enter(|| http::try_get(front, "/scrape?info_hash=aaaaaaaaaaaaaaaaaaaa"));
    wait_until("the proxy forwards requests", || scrape().is_ok_and(|reply| reply.status == 200));

    let torrent = Torrent::new(&format!("http://{}:{PORT}/announce", IPV4.1), true);
    let ip: IpAddr = IPV4.0.parse().unwrap();
    exchange(&host, &tracker, &torrent, directory.path(), ip, [seeder, leecher], 0, |tracker| {
        let mut peers = tracker.peers(&torrent);
        peers.sort_unstable();
        // The clients' own addresses, not the proxy's.
        assert_eq!(peers, [SocketAddr::new(ip, 6881), SocketAddr::new(ip, 6882)]);
    });
}

#[test]
#[ignore = "acceptance"]
fn haproxy_x_forwarded_for_transmission_to_aria2() {
    transfer_via_proxy(Proxy::Haproxy { forwarded: false }, Transmission, Aria2);
}

#[test]
#[ignore = "acceptance"]
fn haproxy_forwarded_libtorrent_to_transmission() {
    transfer_via_proxy(Proxy::Haproxy { forwarded: true }, Libtorrent, Transmission);
}

#[test]
#[ignore = "acceptance"]
fn haproxy_proxy_protocol_1_aria2_to_transmission() {
    transfer_via_proxy(Proxy::HaproxyTcp { send: "send-proxy" }, Aria2, Transmission);
}

#[test]
#[ignore = "needs root, ip, haproxy, transmission-daemon, transmission-remote, libtorrent"]
fn haproxy_proxy_protocol_2_transmission_to_libtorrent() {
    transfer_via_proxy(Proxy::HaproxyTcp { send: "send-proxy-v2" }, Transmission, Libtorrent);
}

#[test]
#[ignore = "acceptance"]
fn nginx_x_forwarded_for_aria2_to_libtorrent() {
    transfer_via_proxy(Proxy::Nginx, Aria2, Libtorrent);
}

/// Transfers a file with a UDP tracker whose 200-peer replies exceed the path MTU.
fn transfer_over_small_mtu(seeder: Client, leecher: Client) {
    const OTHERS: u16 = 200;
    let directory = tempfile::tempdir().unwrap();
    let path = RoutedPath::new("1200");
    let [client, tracker_addr] = ["10.9.1.2:0", "10.9.2.2:6969"].map(|addr| addr.parse::<SocketAddr>().unwrap());
    let tracker = Tracker::start_with(&path.tracker, tracker_addr, &[]);
    let torrent = Torrent::new("udp://10.9.2.2:6969/announce", false);
    path.client.enter(|| {
        let others = udp_client::Client::over(Route::to(tracker_addr)).unwrap();
        for port in 2..2 + OTHERS {
            // These ports are closed, so connection attempts fail immediately.
            let info_hash = torrent.info_hash;
            let peer_id = [b'x'; 20];
            let announce = Announce { info_hash, peer_id, left: 0, event: STARTED, num_want: 0, port, downloaded: 0 };
            others.announce(&announce);
        }
    });
    exchange(&path.client, &tracker, &torrent, directory.path(), client.ip(), [seeder, leecher], OTHERS.into(), |_| {});
}

#[test]
#[ignore = "acceptance"]
fn mtu_1200_transmission_to_libtorrent() {
    transfer_over_small_mtu(Transmission, Libtorrent);
}

#[test]
#[ignore = "acceptance"]
fn mtu_1200_libtorrent_to_aria2() {
    transfer_over_small_mtu(Libtorrent, Aria2);
}
