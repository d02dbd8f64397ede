//! The tracker under test.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use rcgen::{CertificateParams, KeyPair};
use tidings_testkit::binary::binary;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::torrent::Torrent;
use tidings_testkit::wait::wait_until;
use tidings_testkit::{http, tls};

use super::namespace::{IPV4, IPV6};

const PORT: u16 = 6969;

/// Transport and address family of the announce URL.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Scheme {
    Udp4,
    Udp6,
    Http4,
    Http6,
    Https4,
}

impl Scheme {
    /// The announce URL in the torrent.
    pub fn url(self) -> String {
        let (scheme, host) = match self {
            Self::Udp4 => ("udp", IPV4.1),
            Self::Udp6 => ("udp", IPV6.1),
            Self::Http4 => ("http", IPV4.1),
            Self::Http6 => ("http", IPV6.1),
            Self::Https4 => ("https", IPV4.1),
        };
        format!("{scheme}://{host}:{PORT}/announce")
    }

    /// The tracker's address in the clients' address family.
    pub fn address(self) -> SocketAddr {
        let ip = match self {
            Self::Udp4 | Self::Http4 | Self::Https4 => IPV4.0,
            Self::Udp6 | Self::Http6 => IPV6.0,
        };
        SocketAddr::new(ip.parse().unwrap(), PORT)
    }
}

pub struct Tracker<'a> {
    host: &'a Namespace,
    address: SocketAddr,
    _process: Process,
}

impl<'a> Tracker<'a> {
    /// Starts a tracker with TLS enabled and waits until it listens. Writes the CA certificate to `ca.pem`.
    pub fn start(host: &'a Namespace, scheme: Scheme, directory: &Path) -> Self {
        issue_certificate(directory);
        Self::start_with(host, scheme.address(), &tls::settings(directory))
    }

    /// Starts a tracker with `settings` and waits until it listens on `address`.
    pub fn start_with(host: &'a Namespace, address: SocketAddr, settings: &[String]) -> Self {
        let mut command = host.command(&binary());
        command.env("TIDINGS_ADMIN__LISTEN", "off").env("TIDINGS_NODE__DATA_DIR", "off");
        command.args(["--set", "announce.interval=5s", "--set", "announce.min_interval=2s"]);
        command.settings(settings);
        let process = Process::start("tracker", command);
        process.wait_until("the tracker listens", || host.enter(|| TcpStream::connect(address)).is_ok());
        Self { host, address, _process: process }
    }

    /// Waits until a scrape returns these counts.
    pub fn wait_for(&self, torrent: &Torrent, what: &str, seeders: u32, leechers: u32) {
        wait_until(what, || self.scrape(torrent) == Some((seeders, leechers)));
    }

    /// Seeders and leechers.
    fn scrape(&self, torrent: &Torrent) -> Option<(u32, u32)> {
        let counts = self.host.enter(|| http::try_scrape(self.address, &[torrent.info_hash])).ok()?;
        let [seeders, _, leechers] = counts[0];
        Some((seeders, leechers))
    }

    /// Lists the swarm's peers by briefly joining it as a leecher.
    pub fn peers(&self, torrent: &Torrent) -> Vec<SocketAddr> {
        let peers = http::compact_peers(&self.host.enter(|| http::announce(self.address, &torrent.info_hash, 9, "")));
        self.host.enter(|| http::announce(self.address, &torrent.info_hash, 9, "&event=stopped"));
        peers
    }
}

/// Creates a CA and issues the tracker's certificate.
pub fn issue_certificate(directory: &Path) {
    let [authority, _] = tls::authorities();
    std::fs::write(directory.join("ca.pem"), authority.pem()).unwrap();
    let key = KeyPair::generate().unwrap();
    let names = [IPV4.1, IPV6.1].map(str::to_owned);
    let certificate = CertificateParams::new(names).unwrap().signed_by(&key, &authority).unwrap();
    std::fs::write(directory.join("cert.pem"), certificate.pem()).unwrap();
    std::fs::write(directory.join("key.pem"), key.serialize_pem()).unwrap();
}
