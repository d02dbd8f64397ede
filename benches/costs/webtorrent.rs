//! CPU time and memory, compared with aquatic_ws 0.9.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use rustix::process::{Resource, getrlimit};
use tempfile::TempDir;
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::comparison::median;
use tidings_testkit::network::Network;
use tidings_testkit::pinned::{LOAD_CORE, Pinned, SERVER_CORE, pin};
use tidings_testkit::route::free_tcp_addr;
use tidings_testkit::wait::wait_until;
use tidings_testkit::websocket_client::{Client, announce};
use tidings_testkit::{aquatic, tls};

use crate::viewers;

const ENABLED: &str = "announce.webtorrent=true";
/// All load comes from one host.
const ONE_HOST: [&str; 2] = ["limits.max_connection_memory_per_prefix=16GiB", "limits.max_peers_per_host=1000000000"];
const IDLE_SOCKETS: u64 = 20_000;
/// Descriptors that a node keeps for other uses, and a few more.
const RESERVED_DESCRIPTORS: u64 = 2_100;
/// The load tester prints rates for periods of this length.
const REPORT_SECONDS: f64 = 5.0;

struct Server {
    process: Pinned,
    addr: SocketAddr,
}

/// The responses of one period of the load tester, and the server's CPU time for them.
struct Work {
    responses: f64,
    offers: f64,
    cpu_seconds: f64,
}

/// A directory with a certificate.
struct Workspace(TempDir);

impl Workspace {
    fn new() -> Self {
        let it = Self(TempDir::new().unwrap());
        tls::self_signed(it.0.path(), "example.com");
        it
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn serve(&self, program: &Path, arguments: &[String], addr: SocketAddr) -> Server {
        let name = addr.port().to_string();
        let mut process = Pinned::spawn(SERVER_CORE, &name, self.0.path(), program, arguments, Stdio::null()).unwrap();
        wait_until("the server listens", || {
            process.check_alive().unwrap();
            TcpStream::connect(addr).is_ok()
        });
        Server { process, addr }
    }

    fn tidings(&self) -> Server {
        let addr = free_tcp_addr();
        let fixed =
            [ENABLED, "announce.udp_listen=[]", "admin.listen=127.0.0.1:0", "limits.max_http_connections=100000"];
        let mut settings: Vec<String> = fixed.iter().chain(&ONE_HOST).map(ToString::to_string).collect();
        settings.extend(tls::settings(self.0.path()));
        settings.push(format!("announce.http_listen=[\"{addr}\"]"));
        let mut arguments = vec!["serve".to_owned(), "--set=node.data_dir=off".to_owned()];
        arguments.extend(settings.iter().map(|setting| format!("--set={setting}")));
        self.serve(&binary(), &arguments, addr)
    }

    fn aquatic(&self, enable_tls: bool) -> Server {
        let addr = free_tcp_addr();
        let config = format!(
            "[network]\naddress = \"{addr}\"\nenable_tls = {enable_tls}\ntls_certificate_path = \"cert.pem\"\n\
             tls_private_key_path = \"key.pem\"\n"
        );
        fs::write(self.path("aquatic.toml"), config).unwrap();
        self.serve(&aquatic::install("aquatic_ws").unwrap(), &["-c".into(), "aquatic.toml".into()], addr)
    }

    /// Runs a load tester with its defaults against each address, and measures their second period.
    fn load(&self, addrs: &[SocketAddr], cpu_seconds: impl Fn() -> f64) -> Work {
        let start = |(number, addr): (usize, &SocketAddr)| {
            let name = format!("load-{number}");
            fs::write(self.path(&format!("{name}.toml")), format!("server_address = \"{addr}\"\n")).unwrap();
            let output = File::create(self.path(&format!("{name}.out"))).unwrap();
            let program = aquatic::install("aquatic_ws_load_test").unwrap();
            Pinned::spawn(LOAD_CORE, &name, self.0.path(), &program, ["-c", &format!("{name}.toml")], output.into())
        };
        let _loads: Vec<Pinned> = addrs.iter().enumerate().map(start).map(Result::unwrap).collect();
        let rates = |number: usize, label: &str| -> Vec<f64> {
            let text = fs::read_to_string(self.path(&format!("load-{number}.out"))).unwrap();
            let values = text.lines().filter_map(|line| line.split_once(label));
            values.map(|(_, value)| value.trim().trim_end_matches("/second").parse().unwrap()).collect()
        };
        let [before, after] = [1, 2].map(|reports| {
            let has_reported = |number| rates(number, "Active connections:").len() >= reports;
            wait_until("the load testers report", || (0..addrs.len()).all(has_reported));
            cpu_seconds()
        });
        let total = |label| (0..addrs.len()).map(|number| rates(number, label)[1] * REPORT_SECONDS).sum::<f64>();
        assert_eq!(total("Error responses:"), 0.0, "errors cost less than other responses");
        Work { responses: total("Responses in:"), offers: total("Offer responses:"), cpu_seconds: after - before }
    }
}

/// Installs aquatic_ws and its load tester.
pub fn prepare() -> Result<()> {
    aquatic::install("aquatic_ws")?;
    aquatic::install("aquatic_ws_load_test")?;
    Ok(())
}

pub fn run(rounds: usize) {
    measure_responses(rounds);
    measure_answered_offers(rounds);
    measure_idle_sockets();
}

/// aquatic's load tester asks for more than any tracker can deliver, so what is dropped shapes its mix of responses.
fn measure_responses(rounds: usize) {
    let workspace = Workspace::new();
    let mut cluster = Cluster::new(Network::loopback(), &[&[ENABLED, "announce.threads=1"], &ONE_HOST[..]].concat());
    let nodes = ["eu-1", "eu-2", "eu-3"];
    let mut samples = Vec::new();
    for _ in 0..rounds {
        let measure = |it: Server| workspace.load(&[it.addr], || it.process.scheduled_seconds().unwrap());
        samples.push([measure(workspace.aquatic(true)), measure(workspace.tidings())]);
    }
    for node in nodes {
        cluster.start_node_with(node, &tls::settings(workspace.0.path()));
    }
    cluster.wait_ready();
    for node in nodes {
        pin(cluster.pid(node), SERVER_CORE);
    }
    let cpu_seconds = || nodes.iter().map(|node| cluster.metric(node, "process_cpu_seconds_total", &[])).sum();
    let clustered = workspace.load(&nodes.map(|node| cluster.announce(node)), cpu_seconds);

    let describe = |work: &Work| {
        let share = 100.0 * work.offers / work.responses;
        format!("{:.0} per CPU second, {share:.0} % of them offers", work.responses / work.cpu_seconds)
    };
    for [aquatic, tidings] in &samples {
        println!("responses of aquatic_ws: {}", describe(aquatic));
        println!("responses of Tidings: {}", describe(tidings));
    }
    println!("responses of three nodes: {}", describe(&clustered));
    let compare = |name: &str, count: fn(&Work) -> f64| {
        let rate = |work: &Work| count(work) / work.cpu_seconds;
        let ratio: f64 = median(samples.iter().map(|[aquatic, tidings]| rate(tidings) / rate(aquatic)).collect());
        println!("{name} per CPU second: {ratio:.2} × aquatic_ws");
    };
    compare("responses", |work| work.responses);
    compare("offers", |work| work.offers);
}

fn measure_answered_offers(rounds: usize) {
    let workspace = Workspace::new();
    let measure =
        |it: Server| viewers::run(it.addr, Duration::from_secs(4), || it.process.scheduled_seconds().unwrap());
    let mut ratios = Vec::new();
    for _ in 0..rounds {
        let aquatic = measure(workspace.aquatic(false));
        let tidings = measure(workspace.tidings());
        println!("answered offers per CPU second: {tidings:.0}, aquatic_ws {aquatic:.0}");
        ratios.push(tidings / aquatic);
    }
    println!("answered offers per CPU second: {:.2} × aquatic_ws", median::<f64>(ratios));
}

fn measure_idle_sockets() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let sockets = maximum.map_or(IDLE_SOCKETS, |maximum| IDLE_SOCKETS.min(maximum - RESERVED_DESCRIPTORS));
    let workspace = Workspace::new();
    let measure = |server: Server| {
        let join = |number: u64| {
            // Each has a swarm of its own, and has sent as much as libtorrent does.
            let mut message = announce(&number.to_string(), "peer", 0, 10);
            for offer in message["offers"].as_array_mut().unwrap() {
                offer["offer"]["sdp"] = "a".repeat(900).into();
            }
            let mut client = Client::connect(server.addr);
            assert_eq!(client.request(&message)["complete"], 1);
            client
        };
        let mut clients: Vec<Client> = (0..sockets).map(join).collect();
        sleep(Duration::from_secs(1));
        let resident = server.process.resident_bytes().unwrap();
        assert_eq!(clients[0].scrape("0"), [1, 0], "the oldest socket must still be open");
        resident as f64 / f64::from(1 << 20)
    };
    let [aquatic, tidings] = [measure(workspace.aquatic(false)), measure(workspace.tidings())];
    println!("memory with {sockets} idle sockets: {tidings:.0} MiB, aquatic_ws {aquatic:.0} MiB");
}
