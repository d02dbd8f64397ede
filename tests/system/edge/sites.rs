//! Three sites and the router between them and their clients, each in a namespace.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use tidings_edge::EXAMPLE;
use tidings_testkit::binary::binary;
use tidings_testkit::figures::choose;
use tidings_testkit::http;
use tidings_testkit::namespace::Namespace;
use tidings_testkit::wait::wait_until;

pub const SITES: usize = 3;
const SHIPPED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster-configs/bird.conf");

/// A process, killed when dropped.
pub struct Process(Child);

impl Process {
    pub fn spawn(mut command: Command, log: &Path) -> Self {
        let log = File::options().create(true).append(true).open(log).unwrap();
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap())
    }

    pub fn signal(&mut self, signal: Signal) {
        if signal == Signal::KILL {
            self.0.kill().unwrap();
            self.0.wait().unwrap();
        } else if self.0.try_wait().unwrap().is_none() {
            kill_process(Pid::from_child(&self.0), signal).unwrap();
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Only one test has sites at a time: their checks fail when the machine is too busy to answer them.
pub fn turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}

pub struct Site {
    number: usize,
    namespace: Namespace,
    dir: PathBuf,
    pub tracker: Process,
    pub bird: Process,
    pub agent: Process,
}

pub struct Sites {
    pub sites: Vec<Site>,
    pub router: Namespace,
    _bird: Process,
    dir: TempDir,
}

/// For tests whose trackers hang only briefly, and which do not mind a check that fails because the machine is busy.
pub const SHIPPED_TIMEOUT: &str = "timeout_ms = 300 ";

fn check_timeout() -> &'static str {
    choose("timeout_ms = 2000 ", SHIPPED_TIMEOUT)
}

impl Sites {
    /// Starts sites with a single node each.
    pub fn start() -> Self {
        Self::start_with(check_timeout())
    }

    /// Like [`Self::start`], with this line in the settings of the agents instead of [`SHIPPED_TIMEOUT`].
    pub fn start_with(timeout: &str) -> Self {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join("secret"), "5a".repeat(32)).unwrap();
        Self::start_in(dir, timeout)
    }

    /// Starts sites whose nodes are one cluster.
    pub fn start_cluster() -> Self {
        let dir = TempDir::new().unwrap();
        let mut command = Command::new(binary());
        command.args(["keys", "init"]).arg(dir.path().join("keys")).arg("--node");
        let output = command.args((1..=SITES).map(|number| format!("site-{number}"))).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Self::start_in(dir, check_timeout())
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn start_in(dir: TempDir, timeout: &str) -> Self {
        let router = Namespace::create();
        for arguments in [
            &["link", "set", "lo", "up"][..],
            &["addr", "add", "10.98.250.1/32", "dev", "lo"],
            &["addr", "add", "fd98:250::1/128", "dev", "lo"],
        ] {
            router.ip(arguments);
        }
        let namespaces: Vec<_> = (1..=SITES).map(|number| site_namespace(&router, number)).collect();
        // Keeps the IPv6 addresses of a link that goes down.
        let keep = "net.ipv6.conf.all.keep_addr_on_down=1";
        router.sysctl(&["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1", keep]);
        let conf = dir.path().join("router.conf");
        fs::write(&conf, router_conf()).unwrap();
        let bird = bird(&router, &conf);
        let start = |(number, namespace)| Site::start(number, namespace, dir.path(), timeout);
        let sites = (1..).zip(namespaces).map(start).collect();
        Self { sites, router, _bird: bird, dir }
    }

    /// The site that the router sends a client of the service to, by the routes in its kernel; `None` if there is no route.
    pub fn chosen(&self, service: &str) -> Option<usize> {
        let output = Command::new("ip").args(["-n", self.router.name(), "route", "get", service]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let device = text.split_whitespace().skip_while(|word| *word != "dev").nth(1)?;
        device.strip_prefix('s')?.parse().ok()
    }

    pub fn wait_chosen(&self, service: &str, site: usize) {
        wait_until(&format!("clients of {service} go to site {site}"), || self.chosen(service) == Some(site));
    }

    /// Waits until the checks of all sites have passed. Before that, a site may have been chosen by its route of last resort.
    pub fn wait_preferred(&self) {
        let is_preferred = |site: &Site| {
            let metrics = site.enter(|| http::send("127.0.0.1:7081".parse().unwrap(), "GET /metrics", ""));
            metrics.is_ok_and(|reply| reply.text().contains("\ntidings_edge_preferred 1"))
        };
        wait_until("the checks of all sites have passed", || self.sites.iter().all(is_preferred));
    }

    /// The end of all logs.
    pub fn logs(&self) -> String {
        let logs = fs::read_dir(self.dir.path()).unwrap().map(|entry| entry.unwrap().path());
        let logs = logs.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
        let end = |path: PathBuf| {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<_> = text.lines().collect();
            format!("--- {}\n{}\n", path.display(), lines[lines.len().saturating_sub(15)..].join("\n"))
        };
        logs.map(end).collect()
    }
}

fn site_namespace(router: &Namespace, number: usize) -> Namespace {
    let site = Namespace::create();
    let device = format!("s{number}");
    site.ip(&["link", "set", "lo", "up"]);
    site.ip(&["link", "add", "up0", "type", "veth", "peer", "name", &device, "netns", router.name()]);
    for service in ["198.51.100.1/32", "2001:db8:5::1/128"] {
        site.ip(&["addr", "add", service, "dev", "lo"]);
    }
    let link = |here| [format!("10.98.{number}.{here}/30"), format!("fd98:{number}::{here}/64")];
    for address in link(1) {
        site.ip(&["addr", "add", &address, "dev", "up0", "nodad"]);
    }
    for address in link(2) {
        router.ip(&["addr", "add", &address, "dev", &device, "nodad"]);
    }
    site.ip(&["link", "set", "up0", "up"]);
    router.ip(&["link", "set", &device, "up"]);
    site.ip(&["route", "add", "default", "via", &format!("10.98.{number}.2")]);
    site.ip(&["-6", "route", "add", "default", "via", &format!("fd98:{number}::2")]);
    site
}

/// Gives routes with the GRACEFUL_SHUTDOWN community the lowest preference, as RFC 8326 recommends.
fn router_conf() -> String {
    let session = |number| {
        format!(
            "protocol bgp site{number} {{ local 10.98.{number}.2 as 64500; neighbor 10.98.{number}.1 as 64512; bfd on; debug {{ events }}; \
             connect delay time 1; connect retry time 3; error wait time 1, 5; ipv4 {{ import filter polite; export none; }}; }}\n\
             protocol bgp six{number} {{ local fd98:{number}::2 as 64500; neighbor fd98:{number}::1 as 64512; bfd on; debug {{ events }}; \
             connect delay time 1; connect retry time 3; error wait time 1, 5; ipv6 {{ import filter polite; export none; }}; }}\n"
        )
    };
    let sessions: String = (1..=SITES).map(session).collect();
    // A site that is silent for three of them is given up, and on a busy machine BIRD may have to wait that long for a core.
    let interval = choose("1 s", "100 ms");
    format!(
        "router id 10.98.250.1;\nlog stderr all;\nprotocol device {{ }}\n\
         protocol kernel {{ debug {{ routes }}; ipv4 {{ import none; export all; }}; }}\nprotocol kernel {{ debug {{ routes }}; ipv6 {{ import none; export all; }}; }}\n\
         protocol bfd {{ interface \"*\" {{ min rx interval {interval}; min tx interval {interval}; multiplier 3; }}; }}\n\
         filter polite {{ if (65535, 0) ~ bgp_community then bgp_local_pref = 0; accept; }}\n{sessions}"
    )
}

fn bird(namespace: &Namespace, conf: &Path) -> Process {
    let mut command = namespace.command(Path::new("bird"));
    command.arg("-f").arg("-c").arg(conf).arg("-s").arg(conf.with_extension("ctl"));
    Process::spawn(command, &conf.with_extension("bird.log"))
}

impl Site {
    fn start(number: usize, namespace: Namespace, dir: &Path, timeout: &str) -> Self {
        let shipped = fs::read_to_string(SHIPPED).unwrap();
        let conf =
            shipped.replace("10.98.1.", &format!("10.98.{number}.")).replace("fd98:1::", &format!("fd98:{number}::"));
        fs::write(dir.join(format!("site{number}.conf")), conf).unwrap();
        let path = |name: &str| dir.join(format!("site{number}{name}")).display().to_string();
        assert!(EXAMPLE.contains(SHIPPED_TIMEOUT));
        let settings = EXAMPLE
            .replace(SHIPPED_TIMEOUT, timeout)
            .replace("eu-1", &format!("site-{number}"))
            .replace("/var/lib/tidings-edge/drained", &path(".drained"))
            .replace("/run/bird/bird.ctl", &path(".ctl"));
        let token = keys(dir, number).join("ops-token");
        let plays = format!(
            "[plays]\nsites = {:?}\nsigners = {:?}\ndir = {:?}\ntoken_file = {token:?}\n",
            (1..=SITES).map(|number| format!("site-{number}")).collect::<Vec<_>>(),
            dir.join("signers"),
            path(".plays"),
        );
        let settings = if keys(dir, number).exists() { settings + &plays } else { settings };
        fs::write(dir.join(format!("site{number}.toml")), settings).unwrap();
        let tracker = start_tracker(number, &namespace, dir);
        let bird = bird(&namespace, &dir.join(format!("site{number}.conf")));
        let agent = start_agent(number, &namespace, dir);
        Self { number, namespace, dir: dir.to_owned(), tracker, bird, agent }
    }

    /// Whether its node sees all others up and all copies where they belong.
    pub fn is_whole(&self) -> bool {
        let mut command = self.namespace.command(&binary());
        command.arg("status").output().unwrap().status.success()
    }

    pub fn restart_tracker(&mut self) {
        self.tracker = start_tracker(self.number, &self.namespace, &self.dir);
    }

    pub fn restart_bird(&mut self) {
        self.bird = bird(&self.namespace, &self.dir.join(format!("site{}.conf", self.number)));
    }

    /// Has BIRD load its configuration again, which makes it forget what the agent has set.
    pub fn reconfigure_bird(&self) {
        self.birdc(&["configure"]);
    }

    /// Gives a command to BIRD, as an operator does.
    pub fn birdc(&self, arguments: &[&str]) {
        let mut command = Command::new("birdc");
        command.arg("-s").arg(self.dir.join(format!("site{}.ctl", self.number))).args(arguments);
        assert!(command.output().unwrap().status.success());
    }

    /// As `tidings edge drain` and `resume` do, without waiting for clients.
    pub fn set_drained(&self, drained: bool) {
        let file = self.dir.join(format!("site{}.drained", self.number));
        // It may be so already.
        let _ = if drained { fs::write(file, "") } else { fs::remove_file(file) };
    }

    pub fn restart_agent(&mut self) {
        self.agent = start_agent(self.number, &self.namespace, &self.dir);
    }

    /// Runs `tidings edge` with the site's settings, which has to succeed.
    pub fn edge(&self, action: &str) {
        let output = self.edge_command(&[action]).output().unwrap();
        assert!(output.status.success(), "{action}: {}", String::from_utf8_lossy(&output.stderr));
    }

    pub fn edge_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.namespace.command(&binary());
        let settings = self.dir.join(format!("site{}.toml", self.number));
        command.args(["edge", arguments[0], "--config"]).arg(settings).args(&arguments[1..]);
        command.stdin(Stdio::null());
        command
    }

    /// Calls a function on a thread of this site.
    pub fn enter<T: Send>(&self, call: impl FnOnce() -> T + Send) -> T {
        self.namespace.enter(call)
    }
}

/// Where a node of a cluster has its keys.
fn keys(dir: &Path, number: usize) -> PathBuf {
    dir.join("keys").join(format!("site-{number}"))
}

fn start_tracker(number: usize, namespace: &Namespace, dir: &Path) -> Process {
    let mut command = namespace.command(&binary());
    command.args(["serve", "--set", &format!("node.id=site-{number}"), "--set", "announce.threads=1"]);
    let keys = keys(dir, number);
    let cluster = if keys.exists() {
        vec![
            format!("node.region=region-{number}"),
            format!("cluster.gossip=10.98.{number}.1:7071"),
            format!("cluster.link=10.98.{number}.1:7072"),
            "cluster.seeds=[\"10.98.1.1:7071\", \"10.98.2.1:7071\"]".into(),
            format!("cluster.keys={}", keys.display()),
        ]
    } else {
        vec![format!("cluster.secret_file={}", dir.join("secret").display())]
    };
    cluster.iter().for_each(|setting| _ = command.args(["--set", setting]));
    Process::spawn(command, &dir.join(format!("site{number}.tracker.log")))
}

fn start_agent(number: usize, namespace: &Namespace, dir: &Path) -> Process {
    let mut command = namespace.command(&binary());
    command.args(["edge", "run", "--config"]).arg(dir.join(format!("site{number}.toml")));
    Process::spawn(command, &dir.join(format!("site{number}.agent.log")))
}
