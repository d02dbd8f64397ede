//! Three anycast PoPs and their upstream router, each in a network namespace, with the shipped configuration.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;
use tidings_edge::EXAMPLE;
use tidings_testkit::binary::{binary, edge_binary};
use tidings_testkit::http;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::route::Route;
use tidings_testkit::traffic::Announcer;
use tidings_testkit::udp_client::leecher;
use tidings_testkit::wait::{wait_for, wait_until};

use super::routers::Provider;

pub const POPS: usize = 3;
const BIRD_CONF: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster-configs/bird.conf");

/// Serializes the tests that run PoPs, because they measure sub-second failover times.
pub fn exclusive() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock()
}

pub struct Pop {
    number: usize,
    namespace: Namespace,
    dir: PathBuf,
    pub tracker: Process,
    pub bird: Process,
    pub agent: Process,
}

pub struct Pops {
    pub pops: Vec<Pop>,
    pub router: Namespace,
    _provider: Process,
    dir: TempDir,
}

impl Pops {
    /// Starts PoPs with a single node each.
    pub fn start() -> Self {
        Self::start_at(Provider::Bird)
    }

    /// Like [`Self::start`], at another provider.
    pub fn start_at(provider: Provider) -> Self {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join("secret"), "5a".repeat(32)).unwrap();
        Self::start_in(dir, provider)
    }

    /// Starts PoPs whose nodes are one cluster. They have change plans, and no `other_sites`.
    pub fn start_cluster() -> Self {
        let dir = TempDir::new().unwrap();
        let mut command = Command::new(binary());
        command.args(["cluster", "keys", "init"]).arg(dir.path().join("keys")).arg("--node");
        command.args((1..=POPS).map(|number| format!("pop-{number}"))).succeed();
        Self::start_in(dir, Provider::Bird)
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn start_in(dir: TempDir, provider: Provider) -> Self {
        let router = Namespace::with_loopback();
        router.ip(&["addr", "add", "10.98.250.1/32", "dev", "lo"]);
        router.ip(&["addr", "add", "fd98:250::1/128", "dev", "lo"]);
        let namespaces: Vec<_> = (1..=POPS).map(|number| pop_namespace(&router, number)).collect();
        // Keeps the IPv6 addresses of a link that goes down.
        let keep = "net.ipv6.conf.all.keep_addr_on_down=1";
        router.sysctl(&["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1", keep]);
        let provider = provider.start(&router, dir.path());
        let start = |(number, namespace)| Pop::start(number, namespace, dir.path());
        let pops = (1..).zip(namespaces).map(start).collect();
        Self { pops, router, _provider: provider, dir }
    }

    /// Connects a host with the address `10.98.NUMBER.1` to the router.
    pub fn add_network(&self, number: usize) -> Namespace {
        attach_host(&self.router, number)
    }

    /// Returns the PoP that the router's kernel forwards `service` to, or `None` if there is no route.
    pub fn chosen(&self, service: &str) -> Option<usize> {
        let output = Command::new("ip").args(["-n", self.router.name(), "route", "get", service]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let device = text.split_whitespace().skip_while(|word| *word != "dev").nth(1)?;
        device.strip_prefix('s')?.parse().ok()
    }

    pub fn wait_chosen(&self, service: &str, pop: usize) {
        wait_until(&format!("clients of {service} go to PoP {pop}"), || self.chosen(service) == Some(pop));
    }

    /// Waits until all PoPs are preferred. Until then, the router may be using a fallback route.
    pub fn wait_preferred(&self) {
        let is_preferred = |pop: &Pop| {
            let metrics = pop.enter(|| http::try_get("127.0.0.1:7081".parse().unwrap(), "/metrics"));
            metrics.is_ok_and(|reply| reply.text().contains("\ntidings_edge_preferred 1"))
        };
        wait_until("the checks of all PoPs have passed", || self.pops.iter().all(is_preferred));
    }
}

fn pop_namespace(router: &Namespace, number: usize) -> Namespace {
    let pop = attach_host(router, number);
    for service in ["198.51.100.1/32", "2001:db8:5::1/128"] {
        pop.ip(&["addr", "add", service, "dev", "lo"]);
    }
    pop
}

fn attach_host(router: &Namespace, number: usize) -> Namespace {
    let host = Namespace::with_loopback();
    let device = format!("s{number}");
    host.ip(&["link", "add", "up0", "type", "veth", "peer", "name", &device, "netns", router.name()]);
    let link = |here| [format!("10.98.{number}.{here}/30"), format!("fd98:{number}::{here}/64")];
    for address in link(1) {
        host.ip(&["addr", "add", &address, "dev", "up0", "nodad"]);
    }
    for address in link(2) {
        router.ip(&["addr", "add", &address, "dev", &device, "nodad"]);
    }
    host.ip(&["link", "set", "up0", "up"]);
    router.ip(&["link", "set", &device, "up"]);
    host.ip(&["route", "add", "default", "via", &format!("10.98.{number}.2")]);
    host.ip(&["-6", "route", "add", "default", "via", &format!("fd98:{number}::2")]);
    host
}

pub fn bird(namespace: &Namespace, conf: &Path) -> Process {
    let mut command = namespace.command(Path::new("bird"));
    command.arg("-f").arg("-c").arg(conf).arg("-s").arg(conf.with_extension("ctl"));
    Process::logging_to(command, &conf.with_extension("bird.log"))
}

impl Pop {
    fn start(number: usize, namespace: Namespace, dir: &Path) -> Self {
        let shipped = fs::read_to_string(BIRD_CONF).unwrap();
        let conf =
            shipped.replace("10.98.1.", &format!("10.98.{number}.")).replace("fd98:1::", &format!("fd98:{number}::"));
        fs::write(dir.join(format!("pop{number}.conf")), conf).unwrap();
        let path = |name: &str| dir.join(format!("pop{number}{name}")).display().to_string();
        let settings = EXAMPLE
            .replace("eu-1", &format!("pop-{number}"))
            .replace("/var/lib/tidings-edge/drained", &path(".drained"))
            .replace("/run/bird/bird.ctl", &path(".ctl"));
        let token = keys(dir, number).join("admin-token");
        let plans = format!(
            "[plans]\nsites = {:?}\nsigners_file = {:?}\nstate_dir = {:?}\ntoken_file = {token:?}\n",
            (1..=POPS).map(|number| format!("pop-{number}")).collect::<Vec<_>>(),
            dir.join("signers"),
            path(".plans"),
        );
        let others: Vec<_> = (1..=POPS).filter(|it| *it != number).map(|it| format!("10.98.{it}.1:7081")).collect();
        let settings = if keys(dir, number).exists() {
            settings + &plans
        } else {
            let settings = settings.replace("127.0.0.1:7081", "0.0.0.0:7081");
            settings.replace("other_sites = []", &format!("other_sites = {others:?}"))
        };
        fs::write(dir.join(format!("pop{number}.toml")), settings).unwrap();
        let tracker = start_tracker(number, &namespace, dir);
        let bird = bird(&namespace, &dir.join(format!("pop{number}.conf")));
        let agent = start_agent(number, &namespace, dir);
        Self { number, namespace, dir: dir.to_owned(), tracker, bird, agent }
    }

    /// Whether `tidings status` reports all members up and all replicas in place.
    pub fn is_cluster_healthy(&self) -> bool {
        let mut command = self.namespace.command(&binary());
        command.arg("status").output().unwrap().status.success()
    }

    /// Makes the host fall silent, as a loss of power does.
    pub fn lose_power(&self) {
        for chain in ["INPUT", "OUTPUT"] {
            self.namespace.iptables(&["--append", chain, "--jump", "DROP"]);
        }
    }

    /// Waits until `tidings-edge status` prints `text`, and returns its exit code.
    pub fn wait_for_status(&self, text: &str) -> i32 {
        wait_for(&format!("the status shows {text:?}"), || {
            let (code, status) = self.edge_command(&["status"]).outcome();
            status.contains(text).then_some(code)
        })
    }

    pub fn restart_tracker(&mut self) {
        self.tracker = start_tracker(self.number, &self.namespace, &self.dir);
    }

    pub fn restart_bird(&mut self) {
        self.bird = bird(&self.namespace, &self.dir.join(format!("pop{}.conf", self.number)));
    }

    /// Reloads BIRD, which resets the protocols that the agent has enabled.
    pub fn reconfigure_bird(&self) {
        self.birdc(&["configure"]);
    }

    pub fn birdc(&self, arguments: &[&str]) {
        let mut command = Command::new("birdc");
        command.arg("-s").arg(self.dir.join(format!("pop{}.ctl", self.number))).args(arguments);
        command.succeed();
    }

    /// Creates or removes the drain file without waiting for traffic to move.
    pub fn set_drained(&self, drained: bool) {
        let file = self.dir.join(format!("pop{}.drained", self.number));
        // Removal fails if the PoP is not drained.
        let _ = if drained { fs::write(file, "") } else { fs::remove_file(file) };
    }

    pub fn restart_agent(&mut self) {
        self.agent = start_agent(self.number, &self.namespace, &self.dir);
    }

    /// Runs a `tidings-edge` subcommand with the PoP's settings and asserts success.
    pub fn edge(&self, action: &str) {
        self.edge_command(&[action]).succeed();
    }

    pub fn edge_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.namespace.command(&edge_binary());
        let settings = self.dir.join(format!("pop{}.toml", self.number));
        command.args([arguments[0], "--config"]).arg(settings).args(&arguments[1..]);
        command.stdin(Stdio::null());
        command
    }

    /// Runs `call` in the PoP's network namespace.
    pub fn enter<T: Send>(&self, call: impl FnOnce() -> T + Send) -> T {
        self.namespace.enter(call)
    }
}

/// Key directory of a clustered node.
fn keys(dir: &Path, number: usize) -> PathBuf {
    dir.join("keys").join(format!("pop-{number}"))
}

fn start_tracker(number: usize, namespace: &Namespace, dir: &Path) -> Process {
    let mut command = namespace.command(&binary());
    command.args(["serve", "--set", &format!("node.id=pop-{number}"), "--set", "announce.threads=1"]);
    command.env("TIDINGS_NODE__DATA_DIR", "off");
    let keys = keys(dir, number);
    let cluster = if keys.exists() {
        vec![
            format!("node.region=region-{number}"),
            format!("cluster.gossip_listen=10.98.{number}.1:7071"),
            format!("cluster.rpc_listen=10.98.{number}.1:7072"),
            "cluster.seeds=[\"10.98.1.1:7071\", \"10.98.2.1:7071\"]".into(),
            format!("cluster.keys_dir={}", keys.display()),
        ]
    } else {
        vec![format!("cluster.secret_file={}", dir.join("secret").display())]
    };
    command.settings(cluster);
    Process::logging_to(command, &dir.join(format!("pop{number}.tracker.log")))
}

fn start_agent(number: usize, namespace: &Namespace, dir: &Path) -> Process {
    let mut command = namespace.command(&edge_binary());
    command.args(["run", "--config"]).arg(dir.join(format!("pop{number}.toml")));
    Process::logging_to(command, &dir.join(format!("pop{number}.agent.log")))
}

/// Starts a client at the address `source` of the router, which announces to `service` 500 times per second.
pub fn client(source: &str, service: &str) -> Announcer {
    let [source, service] = [source, service].map(|ip| ip.parse::<IpAddr>().unwrap());
    Announcer::start([Route::to((service, 6969).into()).source(source)], 500, |_| leecher(7000))
}
