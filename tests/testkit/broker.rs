//! The broker of a test: librdkafka's mock cluster, or Tansu at full scale.

use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::process::{Command, Stdio};

use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use serde_json::Value;
use tempfile::TempDir;

use crate::binary::directory_of;
use crate::figures::is_full_scale;
use crate::network::Network;
use crate::process::{Process, Run};
use crate::wait::wait_until;

pub const TOPIC: &str = "tidings-announces";
const PARTITIONS: i32 = 4;
/// Storage engines of Tansu. SQLite takes only a few thousand records per second.
pub const MEMORY: &str = "memory://tansu/";
const SQLITE: &str = "sqlite://tansu.db";

pub struct Broker {
    pub address: String,
    kind: Kind,
}

enum Kind {
    Mock(MockCluster<'static, DefaultProducerContext>),
    Tansu { storage: &'static str, process: Option<Process>, dir: TempDir },
}

impl Broker {
    pub fn start() -> Self {
        if is_full_scale() { Self::tansu(Ipv4Addr::LOCALHOST.into(), MEMORY) } else { Self::mock() }
    }

    /// Starts a broker that keeps its records when it is [stopped](Self::stop).
    pub fn start_durable() -> Self {
        if is_full_scale() { Self::tansu(Ipv4Addr::LOCALHOST.into(), SQLITE) } else { Self::mock() }
    }

    pub fn mock() -> Self {
        let mock = MockCluster::new(1).unwrap();
        mock.create_topic(TOPIC, PARTITIONS, 1).unwrap();
        Self { address: mock.bootstrap_servers(), kind: Kind::Mock(mock) }
    }

    /// Starts Tansu in the network namespace of this thread.
    pub fn tansu(ip: IpAddr, storage: &'static str) -> Self {
        let address = TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap().to_string();
        let mut broker = Self { address, kind: Kind::Tansu { storage, dir: TempDir::new().unwrap(), process: None } };
        broker.resume();
        let mut create = Command::new("tansu");
        create.args(["topic", "create", TOPIC, "--partitions", &PARTITIONS.to_string(), "--broker"]);
        create.arg(format!("tcp://{}", broker.address)).succeed();
        broker
    }

    /// Takes the broker down. Tansu is killed.
    pub fn stop(&mut self) {
        match &mut self.kind {
            Kind::Mock(mock) => mock.broker_down(1).unwrap(),
            Kind::Tansu { process, .. } => *process = None,
        }
    }

    pub fn resume(&mut self) {
        match &mut self.kind {
            Kind::Mock(mock) => mock.broker_up(1).unwrap(),
            Kind::Tansu { storage, dir, process } => {
                let url = format!("tcp://{}", self.address);
                let mut command = Command::new("tansu");
                command.args(["broker", "--listener-url", &url, "--advertised-listener-url", &url]);
                command.args(["--storage-engine", storage]).current_dir(dir.path());
                *process = Some(Process::start("Tansu", command));
                wait_until("Tansu listens", || std::net::TcpStream::connect(&self.address).is_ok());
            }
        }
    }

    pub fn as_mock(&self) -> &MockCluster<'static, DefaultProducerContext> {
        let Kind::Mock(mock) = &self.kind else { panic!("not the mock cluster") };
        mock
    }

    pub fn setting(&self) -> String {
        format!("events.kafka_brokers=['{}']", self.address)
    }

    /// Reads the whole topic with kcat, one record per line in its `format`.
    pub fn dump(&self, network: &Network, format: &str) -> String {
        let mut kcat = network.command("eu", &directory_of("kcat").unwrap().join("kcat"));
        kcat.args(["-C", "-e", "-q", "-b", &self.address, "-t", TOPIC, "-f", format]).succeed()
    }

    pub fn events(&self, network: &Network) -> Vec<Value> {
        self.dump(network, "%s\\n").lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Writes one record per line to partition 0 with kcat.
    pub fn produce(&self, lines: &str) {
        let mut kcat = Command::new("kcat");
        let mut child =
            kcat.args(["-P", "-p", "0", "-b", &self.address, "-t", TOPIC]).stdin(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
        assert!(child.wait().unwrap().success());
    }
}
