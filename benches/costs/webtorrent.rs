//! CPU time and memory, compared with aquatic_ws 0.9. `AQUATIC_DIR` contains it and its load tester.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use tidings_testkit::binary::{binary, env_number};
use tidings_testkit::cluster::Cluster;
use tidings_testkit::comparison::median;
use tidings_testkit::figures::Figures;
use tidings_testkit::network::Network;
use tidings_testkit::pinned::{LOAD_CORE, Pinned, SERVER_CORE};
use tidings_testkit::wait::wait_until;
use tidings_testkit::websocket_client::{Client, announce};

use super::ENABLED;

/// All load comes from one host.
const ONE_HOST: [&str; 2] = ["limits.max_http_connections_per_host=100000", "limits.max_peers_per_host=1000000000"];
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
    errors: f64,
    cpu_seconds: f64,
}

/// A directory with a certificate.
struct Workspace(TempDir);

fn aquatic(name: &str) -> PathBuf {
    Path::new(&std::env::var_os("AQUATIC_DIR").expect("tests/acceptance sets AQUATIC_DIR")).join(name)
}

fn free_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

impl Workspace {
    fn new() -> Self {
        let it = Self(TempDir::new().unwrap());
        let pair = rcgen::generate_simple_self_signed(["example.com".into()]).unwrap();
        fs::write(it.path("cert.pem"), pair.cert.pem()).unwrap();
        fs::write(it.path("key.pem"), pair.signing_key.serialize_pem()).unwrap();
        it
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn tls_settings(&self) -> [String; 2] {
        [format!("tls.cert_file={}", self.path("cert.pem")), format!("tls.key_file={}", self.path("key.pem"))]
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
        let addr = free_address();
        let fixed =
            [ENABLED, "announce.udp_listen=[]", "admin.listen=127.0.0.1:0", "limits.max_http_connections=100000"];
        let mut settings: Vec<String> = fixed.iter().chain(&ONE_HOST).map(ToString::to_string).collect();
        settings.extend(self.tls_settings());
        settings.push(format!("announce.http_listen=[\"{addr}\"]"));
        let mut arguments = vec!["serve".to_owned()];
        arguments.extend(settings.iter().map(|setting| format!("--set={setting}")));
        self.serve(&binary(), &arguments, addr)
    }

    fn aquatic(&self, enable_tls: bool) -> Server {
        let addr = free_address();
        let config = format!(
            "[network]\naddress = \"{addr}\"\nenable_tls = {enable_tls}\ntls_certificate_path = \"cert.pem\"\n\
             tls_private_key_path = \"key.pem\"\n"
        );
        fs::write(self.path("aquatic.toml"), config).unwrap();
        self.serve(&aquatic("aquatic_ws"), &["-c".into(), "aquatic.toml".into()], addr)
    }

    /// Runs a load tester with its defaults against each address, and measures their second period.
    fn load(&self, addrs: &[SocketAddr], cpu_seconds: impl Fn() -> f64) -> Work {
        let start = |(number, addr): (usize, &SocketAddr)| {
            let name = format!("load-{number}");
            fs::write(self.path(&format!("{name}.toml")), format!("server_address = \"{addr}\"\n")).unwrap();
            let output = File::create(self.path(&format!("{name}.out"))).unwrap();
            let program = aquatic("aquatic_ws_load_test");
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
        Work {
            responses: total("Responses in:"),
            offers: total("Offer responses:"),
            errors: total("Error responses:"),
            cpu_seconds: after - before,
        }
    }
}

#[test]
#[ignore = "acceptance"]
fn responses_cost_less_than_with_aquatic() {
    let workspace = Workspace::new();
    let mut cluster = Cluster::new(Network::loopback(), &[&[ENABLED, "announce.threads=1"], &ONE_HOST[..]].concat());
    let nodes = ["eu-1", "eu-2", "eu-3"];
    let mut rounds = Vec::new();
    for _ in 0..env_number("COST_ROUNDS", 3) {
        let measure = |it: Server| workspace.load(&[it.addr], || it.process.scheduled_seconds().unwrap());
        rounds.push([measure(workspace.aquatic(true)), measure(workspace.tidings())]);
    }
    for node in nodes {
        cluster.start_node_with(node, &workspace.tls_settings());
    }
    cluster.wait_ready();
    for node in nodes {
        let pin = ["-a", "-p", "-c", &SERVER_CORE.to_string(), &cluster.pid(node).to_string()];
        assert!(Command::new("taskset").args(pin).output().unwrap().status.success());
    }
    let cpu_seconds = || nodes.iter().map(|node| cluster.metric(node, "process_cpu_seconds_total", &[])).sum();
    let clustered = workspace.load(&nodes.map(|node| cluster.announce(node)), cpu_seconds);

    let mut figures = Figures::default();
    let describe = |work: &Work| {
        let share = 100.0 * work.offers / work.responses;
        format!("{:.0} per CPU second, {share:.0} % of them offers", work.responses / work.cpu_seconds)
    };
    for [aquatic, tidings] in &rounds {
        figures.note("responses of aquatic_ws", describe(aquatic));
        figures.note("responses of Tidings", describe(tidings));
    }
    figures.note("responses of three nodes", describe(&clustered));
    figures.zero("errors of single servers", rounds.iter().flatten().map(|work| work.errors as u64).sum());
    figures.zero("errors of three nodes", clustered.errors as u64);
    let mut compare = |name: &str, count: fn(&Work) -> f64| {
        let rate = |work: &Work| count(work) / work.cpu_seconds;
        let ratio = median(rounds.iter().map(|[aquatic, tidings]| rate(tidings) / rate(aquatic)).collect());
        figures.timing(name, format!("{ratio:.2} × aquatic_ws"), "≥ 1.2 ×", ratio >= 1.2);
    };
    compare("responses per CPU second", |work| work.responses);
    compare("offers per CPU second", |work| work.offers);
    figures.assert_passed();
}

#[test]
#[ignore = "acceptance"]
fn idle_sockets_take_less_memory_than_with_aquatic() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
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
    let mut figures = Figures::default();
    let name = format!("memory with {sockets} idle sockets");
    figures.timing(&name, format!("{tidings:.0} MiB"), format!("≤ {aquatic:.0} MiB"), tidings <= aquatic);
    figures.assert_passed();
}
