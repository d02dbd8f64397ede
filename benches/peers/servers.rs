//! Starts the servers with default settings, except for the address, one worker thread and Tidings' per-host limit.

use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tidings_testkit::http;
use tidings_testkit::metrics::Metrics;
use tidings_testkit::pinned::{Pinned, SERVER_CORE};
use tidings_testkit::wait::wait_until;

use crate::install::Tools;
use crate::subject::Subject;

const START_TIMEOUT: Duration = Duration::from_secs(20);
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The protocol of a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// BEP 15.
    Udp,
    /// BEP 3, without TLS.
    Http,
}

/// Size of a bare responder's announce reply.
#[derive(Debug, Clone, Copy)]
pub enum BareReply {
    /// Number of peers, for UDP.
    Peers(usize),
    /// Body size, for HTTP.
    Bytes(usize),
}

/// A running server on the server core.
#[derive(Debug)]
pub struct Server {
    pub subject: Subject,
    pub process: Pinned,
    pub address: SocketAddrV4,
}

impl Server {
    /// Starts `subject` and waits until it answers.
    pub fn start(tools: &Tools, subject: Subject, transport: Transport, bare: BareReply) -> Result<Self> {
        let address = free_address()?;
        let bind =
            if subject.is_wildcard() { SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, address.port()) } else { address };
        let (program, args) = match subject {
            Subject::Aquatic | Subject::AquaticWildcard => aquatic(tools, transport, bind)?,
            Subject::Tidings | Subject::TidingsWildcard => (tools.tidings.clone(), tidings_args(transport, bind, &[])),
            Subject::TidingsEightThreads => {
                (tools.tidings.clone(), tidings_args(transport, bind, &["announce.threads=8".into()]))
            }
            Subject::TidingsCluster => bail!("a cluster has several servers"),
            Subject::Reference => {
                (tools.reference.clone().context("--reference is not set")?, tidings_args(transport, bind, &[]))
            }
            Subject::Opentracker => ("opentracker".into(), opentracker_args(transport, bind)),
            Subject::Bare | Subject::BareWildcard => (tools.bench.clone(), bare_args(bare, bind)),
        };
        let mut server = Self::spawn(tools, subject, address, &program, args)?;
        server.wait_until_answering(transport).with_context(|| format!("{subject} on {bind}"))?;
        Ok(server)
    }

    /// Starts Tidings for UDP, HTTP and HTTPS on one port, with the work directory's `cert.pem` and `key.pem`.
    pub fn start_with_tls(tools: &Tools) -> Result<Self> {
        let address = free_address()?;
        let settings = [
            format!("announce.http_listen=[\"{address}\"]"),
            "tls.cert_file=cert.pem".into(),
            "tls.key_file=key.pem".into(),
            "limits.max_http_connections_per_host=10000".into(),
        ];
        let args = tidings_args(Transport::Udp, address, &settings);
        let mut server = Self::spawn(tools, Subject::Tidings, address, &tools.tidings, args)?;
        server.wait_until_answering(Transport::Udp)?;
        Ok(server)
    }

    /// Starts the nodes of [`Subject::TidingsCluster`] for UDP, and waits until they hold their partitions.
    pub fn start_cluster(tools: &Tools) -> Result<Vec<Self>> {
        let keys_dir = tools.work.join("keys");
        // Left by an earlier round.
        let _ = std::fs::remove_dir_all(&keys_dir);
        let mut init = Command::new(&tools.tidings);
        init.args(["cluster", "keys", "init"]).arg(&keys_dir).args(NODES.map(|id| format!("--node={id}")));
        ensure!(init.output()?.status.success(), "tidings cluster keys init failed");

        let mut nodes = Vec::new();
        let mut seeds = Vec::new();
        let mut admins = Vec::new();
        for id in NODES {
            let address = free_address()?;
            let internal = free_address()?;
            let admin = free_address()?;
            seeds.push(internal.to_string());
            admins.push(admin);
            let settings = [
                "announce.threads=2".into(),
                format!("node.id={id}"),
                format!("admin.listen={admin}"),
                format!("cluster.gossip_listen={internal}"),
                format!("cluster.rpc_listen={internal}"),
                format!("cluster.seeds={seeds:?}"),
                format!("cluster.keys_dir=keys/{id}"),
            ];
            let args = tidings_args(Transport::Udp, address, &settings);
            let mut node = Self::spawn(tools, Subject::TidingsCluster, address, &tools.tidings, args)?;
            node.wait_until_answering(Transport::Udp).with_context(|| format!("node {id}"))?;
            nodes.push(node);
        }
        wait_until("the nodes hold their partitions", || admins.iter().copied().all(is_settled));
        Ok(nodes)
    }

    fn spawn(
        tools: &Tools,
        subject: Subject,
        address: SocketAddrV4,
        program: &Path,
        args: Vec<String>,
    ) -> Result<Self> {
        let name = format!("{}-{}", subject.name().replace(',', "").replace(' ', "-"), address.port());
        let process = Pinned::spawn(SERVER_CORE, &name, &tools.work, program, args, Stdio::null())
            .with_context(|| format!("cannot start {subject}"))?;
        Ok(Self { subject, process, address })
    }

    /// Path of the file that captures the server's standard error.
    pub fn log(&self) -> PathBuf {
        self.process.log().to_owned()
    }

    fn wait_until_answering(&mut self, transport: Transport) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            self.process.check_alive()?;
            let answered = match transport {
                Transport::Udp => answers_connect(self.address)?,
                Transport::Http => TcpStream::connect_timeout(&self.address.into(), START_TIMEOUT).is_ok(),
            };
            if answered {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        bail!("no response within {START_TIMEOUT:?}")
    }
}

/// Whether the server responds to a BEP 15 connect request.
fn answers_connect(address: SocketAddrV4) -> Result<bool> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(Duration::from_millis(100)))?;
    socket.connect(address)?;
    let request = [&0x0417_2710_1980_u64.to_be_bytes()[..], &[0; 8]].concat();
    Ok(socket.send(&request).and_then(|_| socket.recv(&mut [0; 64])).is_ok_and(|length| length == 16))
}

/// Whether a node sees all others, and holds exactly its share of the partitions.
fn is_settled(admin: SocketAddrV4) -> bool {
    let metrics = Metrics::parse(&http::get(admin.into(), "/metrics").text());
    let partitions = |role: &str| metrics.get(&format!("tidings_cluster_partitions{{role=\"{role}\"}}"));
    metrics.get("tidings_cluster_members{state=\"up\"}") == Some(NODES.len() as f64)
        && partitions("held") == partitions("assigned")
}

/// Returns a port that is unused for both TCP and UDP. Another process may bind it before the server does.
fn free_address() -> Result<SocketAddrV4> {
    loop {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        if UdpSocket::bind(address).is_ok() {
            return Ok(address);
        }
    }
}

fn aquatic(tools: &Tools, transport: Transport, bind: SocketAddrV4) -> Result<(PathBuf, Vec<String>)> {
    let (name, workers) = match transport {
        Transport::Udp => ("aquatic_udp", &["socket_workers"][..]),
        Transport::Http => ("aquatic_http", &["socket_workers", "swarm_workers"][..]),
    };
    let program = tools.aquatic(name)?;
    let mut config = default_config(&program)?;
    for key in workers {
        config.insert((*key).to_owned(), 1.into());
    }
    let network = config.get_mut("network").and_then(toml::Value::as_table_mut).context("no [network]")?;
    network.insert("address".to_owned(), bind.to_string().into());
    let path = tools.work.join(format!("{name}.toml"));
    write_config(&path, &config)?;
    Ok((program, vec!["-c".to_owned(), path.display().to_string()]))
}

/// `overrides` replace the settings with the same keys.
fn tidings_args(transport: Transport, bind: SocketAddrV4, overrides: &[String]) -> Vec<String> {
    let (on, off) = match transport {
        Transport::Udp => ("udp", "http"),
        Transport::Http => ("http", "udp"),
    };
    let settings = [
        format!("announce.{on}_listen=[\"{bind}\"]"),
        format!("announce.{off}_listen=[]"),
        "announce.threads=1".to_owned(),
        "admin.listen=127.0.0.1:0".to_owned(),
        // All load comes from one host, which the default limit would cap at 2 % of the node's capacity.
        "limits.max_peers_per_host=1000000000".to_owned(),
    ];
    let mut args = vec!["serve".to_owned()];
    args.extend(
        settings.into_iter().chain(overrides.iter().cloned()).flat_map(|setting| ["--set".to_owned(), setting]),
    );
    args
}

/// Debian's build serves only the torrents of a whitelist, which the workload writes.
fn opentracker_args(transport: Transport, bind: SocketAddrV4) -> Vec<String> {
    let option = match transport {
        Transport::Udp => "-P",
        Transport::Http => "-p",
    };
    let args = format!("-i {} {option} {} -d . -w whitelist.txt", bind.ip(), bind.port());
    args.split(' ').map(str::to_owned).collect()
}

fn bare_args(reply: BareReply, bind: SocketAddrV4) -> Vec<String> {
    let (command, amount) = match reply {
        BareReply::Peers(peers) => ("bare-udp", peers),
        BareReply::Bytes(bytes) => ("bare-http", bytes),
    };
    vec![command.to_owned(), bind.to_string(), amount.to_string()]
}

/// Returns the default configuration of an aquatic program.
pub fn default_config(program: &Path) -> Result<toml::Table> {
    let output =
        Command::new(program).arg("-p").output().with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(output.status.success(), "{} -p failed", program.display());
    Ok(String::from_utf8(output.stdout)?.parse()?)
}

pub fn write_config(path: &Path, config: &toml::Table) -> Result<()> {
    std::fs::write(path, toml::to_string(config)?).with_context(|| format!("cannot write {}", path.display()))
}
