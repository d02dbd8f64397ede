//! The clients, configured to find peers only through the tracker.

use std::ffi::OsStr;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::torrent_clients::{aria2_options, rpc_port, transmission_settings};
use tidings_testkit::wait::wait_until;

/// Debian's Python, which finds Debian's libtorrent.
pub const PYTHON: &str = "/usr/bin/python3";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Client {
    Transmission,
    /// Debian 13's, from `tests/setup transmission4`.
    Transmission4,
    Aria2,
    /// It then skips UDP trackers.
    Aria2WithoutDht,
    /// The library behind qBittorrent and Deluge, driven by a script.
    Libtorrent,
    Rtorrent,
}

impl Client {
    /// Makes the client leave the swarm gracefully. Its `stopped` announce may arrive after this returns.
    pub fn stop(self, host: &Namespace, process: &Process, port: u16) {
        if self == Self::Transmission {
            // On a signal, Transmission may exit before sending its `stopped` announce.
            let mut remote = host.command(Path::new("transmission-remote"));
            remote.arg(rpc_port(port).to_string()).args(["--torrent", "all", "--stop"]);
            remote.succeed();
            return;
        }
        // On SIGTERM, aria2 and rtorrent exit without a `stopped` announce.
        process.stop(if self == Self::Libtorrent { Signal::TERM } else { Signal::INT });
    }

    /// Starts the client on `address` with the torrent in `directory`. It seeds from or downloads to `content`.
    pub fn start(self, host: &Namespace, directory: &Path, content: &Path, address: (IpAddr, u16)) -> Process {
        let torrent = directory.join("it.torrent");
        if matches!(self, Self::Transmission | Self::Transmission4) {
            let watched = transmission_config(directory, address.1).join("watched");
            std::fs::create_dir_all(&watched).unwrap();
            std::fs::copy(&torrent, watched.join("it.torrent")).unwrap();
        }
        self.launch(host, directory, content, address, torrent.as_os_str())
    }

    /// Like [`Client::start`], with a magnet link instead of the torrent. Not for rtorrent.
    pub fn open_magnet(
        self,
        host: &Namespace,
        directory: &Path,
        content: &Path,
        address: (IpAddr, u16),
        link: &str,
    ) -> Process {
        let process = self.launch(host, directory, content, address, link.as_ref());
        if matches!(self, Self::Transmission | Self::Transmission4) {
            let mut remote = host.command(Path::new("transmission-remote"));
            remote.arg(rpc_port(address.1).to_string()).args(["--add", link]);
            wait_until("Transmission has the link", || remote.output().unwrap().status.success());
        }
        process
    }

    /// Starts the process. Only aria2 and libtorrent take `torrent` as an argument.
    fn launch(
        self,
        host: &Namespace,
        directory: &Path,
        content: &Path,
        (ip, port): (IpAddr, u16),
        torrent: &OsStr,
    ) -> Process {
        let (name, command) = match self {
            Self::Transmission | Self::Transmission4 => {
                let config = transmission_config(directory, port);
                configure_transmission(&config, content, port);
                let program = if self == Self::Transmission { "transmission-daemon" } else { "transmission4-daemon" };
                let mut command = host.command(Path::new(program));
                command.args(["--foreground", "--log-debug", "--config-dir"]).arg(config);
                command.env("CURL_CA_BUNDLE", directory.join("ca.pem"));
                ("transmission", command)
            }
            Self::Aria2 | Self::Aria2WithoutDht => {
                let mut command = host.command(Path::new("aria2c"));
                command.args(aria2_options(directory, content, port));
                command.arg(format!("--enable-dht={}", self == Self::Aria2));
                command.arg(format!("--ca-certificate={}", directory.join("ca.pem").display())).arg(torrent);
                ("aria2", command)
            }
            Self::Libtorrent => {
                let mut command = host.command(Path::new(PYTHON));
                command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/real_clients/libtorrent_client.py"));
                command.arg(torrent).arg(content).arg(SocketAddr::new(ip, port).to_string());
                command.env("SSL_CERT_FILE", directory.join("ca.pem"));
                ("libtorrent", command)
            }
            Self::Rtorrent => {
                let config = directory.join(format!("rtorrent-{port}.rc"));
                configure_rtorrent(&config, directory, content, port);
                let mut command = host.command(Path::new("rtorrent"));
                command.args(["-n", "-o", &format!("import={}", config.display())]);
                ("rtorrent", command)
            }
        };
        Process::start(&format!("{name}-{port}"), command)
    }
}

fn transmission_config(directory: &Path, port: u16) -> PathBuf {
    directory.join(format!("transmission-{port}"))
}

fn configure_transmission(config: &Path, content: &Path, port: u16) {
    let watched = config.join("watched");
    std::fs::create_dir_all(&watched).unwrap();
    let settings = transmission_settings(content, &watched, port);
    std::fs::write(config.join("settings.json"), settings.to_string()).unwrap();
}

fn configure_rtorrent(config: &Path, directory: &Path, content: &Path, port: u16) {
    let directory = directory.display();
    let content = content.display();
    let settings = format!(
        "system.daemon.set = true
        directory.default.set = {content}
        network.port_range.set = {port}-{port}
        network.http.cacert.set = {directory}/ca.pem
        dht.mode.set = disable
        protocol.pex.set = no
        trackers.use_udp.set = yes
        log.open_file = log, /dev/stdout
        log.add_output = info, log
        schedule2 = load, 0, 0, \"load.start={directory}/it.torrent\"
"
    );
    std::fs::write(config, settings).unwrap();
}
