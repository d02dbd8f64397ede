//! `tidings cluster`: hosts join with a token, and their keys stay current without an operator.

use std::fs::{self, File};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use tempfile::TempDir;
use tidings_testkit::binary::binary;
use tidings_testkit::delay_line::Wan;
use tidings_testkit::http;
use tidings_testkit::network::Network;
use tidings_testkit::wait::{wait_for, wait_until};

/// A host with its own address, settings file and data directory.
struct Host<'a> {
    network: &'a Network,
    id: &'static str,
    ip: String,
    dir: TempDir,
    node: Option<Child>,
}

impl<'a> Host<'a> {
    fn new(network: &'a Network, id: &'static str) -> Self {
        Self { network, id, ip: network.ip(id).to_string(), dir: TempDir::new().unwrap(), node: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = self.network.command(&self.id[..2], &binary());
        command.env("TIDINGS_CONFIG", self.path("etc/tidings.toml")).args(arguments.split_whitespace());
        command
    }

    /// Returns the exit code and the combined output.
    fn run(&self, arguments: &str) -> (i32, String) {
        let output = self.command(arguments).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    #[track_caller]
    fn succeed(&self, arguments: &str) -> String {
        let (code, text) = self.run(arguments);
        assert_eq!(code, 0, "{arguments}: {text}");
        text
    }

    /// Returns a `cluster` command with the flags that several hosts need to share a machine.
    fn setup(&self, command: &str) -> String {
        let (Self { id, ip, .. }, data) = (self, self.path("data"));
        let issuer =
            if command.starts_with("init") { format!("--set cluster.join_listen={ip}:7073") } else { String::new() };
        format!(
            "cluster {command} --id {id} --region {} --advertise {ip} --data-dir {} {issuer} \
             --set cluster.gossip_listen={ip}:7071 --set cluster.rpc_listen={ip}:7072 --set admin.listen={ip}:7070 \
             --set announce.udp_listen=[\"{ip}:6969\"] --set announce.http_listen=[\"{ip}:6969\"] --set announce.threads=1",
            &id[..2],
            data.display(),
        )
    }

    /// Creates a cluster, starts its first node, and returns the printed token.
    fn init(&mut self, flags: &str) -> String {
        let text = self.succeed(&self.setup(&format!("init {flags}")));
        self.start();
        text.split_whitespace().find(|word| word.starts_with("tidings1-")).unwrap().to_owned()
    }

    fn join(&mut self, token: &str) {
        self.succeed(&self.setup(&format!("join --token {token}")));
        self.start();
    }

    fn start(&mut self) {
        let log = File::options().create(true).append(true).open(self.path("log")).unwrap();
        self.node = Some(self.command("serve").stdout(Stdio::null()).stderr(log).spawn().unwrap());
        let admin = self.addr(7070);
        wait_until("the node is running", || self.network.enter(&self.id[..2], || TcpStream::connect(admin).is_ok()));
    }

    fn kill(&mut self) {
        if let Some(mut node) = self.node.take() {
            node.kill().unwrap();
            node.wait().unwrap();
        }
    }

    fn addr(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.ip.parse().unwrap(), port)
    }

    fn members_up(&self) -> usize {
        self.run("status").1.lines().filter(|line| line.contains("  up  ")).count()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn is_untouched(&self) -> bool {
        fs::read_dir(self.dir.path()).unwrap().next().is_none()
    }
}

impl Drop for Host<'_> {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            println!("--- {}\n{}", self.id, fs::read_to_string(self.path("log")).unwrap_or_default());
        }
    }
}

fn wait_for_cluster(hosts: &[&Host<'_>]) {
    let is_healthy = |host: &&Host<'_>| host.run("status").0 == 0 && host.members_up() == hosts.len();
    wait_until("all nodes are up", || hosts.iter().all(is_healthy));
}

#[test]
fn hosts_join_and_restart_without_issuer() {
    let network = Network::loopback();
    let [mut eu, mut us, mut ap] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    let token = eu.init("--set cluster.partitions=64");
    // Neither node is up when the other joins, so their only configured seed is the issuer.
    us.succeed(&us.setup(&format!("join --token {token}")));
    fs::create_dir(ap.path("etc")).unwrap();
    fs::write(ap.path("etc/tidings.toml"), "# mine\n[limits]\nmax_peers = 5000\n").unwrap();
    ap.join(&token);
    us.start();
    wait_for_cluster(&[&eu, &us, &ap]);
    assert!(ap.read("etc/tidings.toml").starts_with("# mine\n[limits]\nmax_peers = 5000\n"));
    assert!(eu.succeed("cluster token list").contains("us-1, ap-1"));
    assert!(!eu.path("data/authority/us-1").exists() && !us.path("data/keys/ca.key").exists());
    assert!(us.run(&us.setup(&format!("join --token {token}"))).1.contains("already in a cluster"));
    assert!(us.run("cluster token create").1.contains("not the issuer"));

    // All nodes have the same read token, and it grants no writes.
    let bearer = format!("Authorization: Bearer {}\r\n", eu.succeed("cluster read-token").trim());
    assert_eq!(eu.succeed("cluster read-token"), ap.succeed("cluster read-token"));
    assert!(http::send(us.addr(7070), "POST /api/v1/leave", &bearer).unwrap().text().contains("invalid token"));

    let added = us.succeed(&format!("acl add denied-torrents {} --reason takedown", "ab".repeat(20)));
    assert!(!added.contains("warning"), "{added}");
    wait_until("the list is replicated", || ap.succeed("acl export denied-torrents").contains("abab"));
    wait_until("the members are saved", || {
        fs::read_to_string(us.path("data/seeds")).is_ok_and(|it| it.contains(&ap.ip))
    });
    [&mut eu, &mut us, &mut ap].into_iter().for_each(Host::kill);
    [&mut us, &mut ap].into_iter().for_each(Host::start);
    wait_until("the others find each other", || [us.members_up(), ap.members_up()] == [2, 2]);
    assert!(ap.succeed("acl export denied-torrents").contains("abab"));
}

#[test]
#[ignore = "needs root"]
fn hosts_join_over_distant_lossy_paths() {
    let wan = |millis| Wan::round_trip_millis(millis).loss_percent(5.0);
    let network = Network::wan(&[("eu", "us", wan(150)), ("eu", "ap", wan(400)), ("us", "ap", wan(250))]);
    let [mut eu, mut us, mut ap] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    let token = eu.init("--set cluster.partitions=16");
    us.join(&token);
    ap.join(&token);
    wait_for_cluster(&[&eu, &us, &ap]);
}

#[test]
#[ignore = "slow"]
fn unusable_token_leaves_nothing_behind() {
    let network = Network::loopback();
    let [mut eu, us, other] = ["eu-1", "us-1", "ap-1"].map(|id| Host::new(&network, id));
    let token = eu.init("");
    let create = |host: &Host<'_>, flags: &str| host.succeed(&format!("cluster token create --quiet {flags}"));
    let (expired, revoked) = (create(&eu, "--ttl 0s"), create(&eu, ""));
    let tokens: serde_json::Value = serde_json::from_str(&eu.succeed("cluster token list --json")).unwrap();
    eu.succeed(&format!("cluster token revoke {}", tokens[2]["id"].as_str().unwrap()));
    other.succeed(&other.setup("init"));
    fs::rename(other.path("etc"), other.path("old")).unwrap();
    assert!(other.run(&other.setup("init")).1.contains("CA of an earlier cluster"));
    fs::rename(other.path("old"), other.path("etc")).unwrap();
    // Other protocols on the port must not disturb the issuer.
    wait_for("the issuer listens", || TcpStream::connect(eu.addr(7073)).ok())
        .write_all(b"GET / HTTP/1.0\r\n\r\n")
        .unwrap();

    for (token, code, reason) in [
        (&*expired, 2, "expired at"),
        (&*revoked, 2, "was revoked"),
        (&token[..token.len() - 3], 2, "incomplete or mistyped"),
        ("secret", 2, "not a join token"),
        (&*create(&other, &format!("--address {}", eu.addr(7073))), 2, "is not this token's issuer"),
        (&*create(&other, ""), 1, "cannot reach the issuer"),
    ] {
        let (found, text) = us.run(&us.setup(&format!("join --token {token}")));
        assert!(found == code && text.contains(reason) && us.is_untouched(), "{reason}: {found} {text}");
    }
    let join = us.setup(&format!("join --token {token}"));
    for (arguments, reason) in [
        (join.replace("--id us-1", "--id EU-1"), "is in use"),
        (format!("{join} --set cluster.weight=heavy"), "cluster.weight"),
    ] {
        let (code, text) = us.run(&arguments);
        assert!(code == 2 && text.contains(reason) && us.is_untouched(), "{reason}: {code} {text}");
    }
    let (code, text) = us.run(&join.replace(&us.path("data").display().to_string(), "/proc/tidings"));
    assert!(code == 1 && text.contains("cannot write to /proc/tidings") && us.is_untouched(), "{code} {text}");
    let remote = create(&eu, "--address 192.0.2.1:7073");
    let (code, text) = us.run(&us.setup(&format!("join --token {remote}")));
    assert!(code == 2 && text.contains("cannot reach a loopback address") && us.is_untouched(), "{code} {text}");
    assert!(!eu.succeed("cluster token list").contains("us-1"), "a failed join took the ID");
    us.succeed(&join);
}

#[test]
#[ignore = "slow"]
fn certificates_renew_keys_rotate_and_revocation_excludes() {
    let network = Network::loopback();
    let [mut eu, mut us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    us.join(&eu.init("--set cluster.certificate_validity=30s"));
    wait_for_cluster(&[&eu, &us]);
    let key = us.read("data/keys/node.key");

    let authority = eu.path("data/authority");
    for kind in ["gossip", "authority"] {
        for _ in 0..3 {
            eu.succeed(&format!("keys rotate {} {kind} --days 0.0004", authority.display()));
            let is_synced =
                |name| us.read(&format!("data/keys/{name}")) == eu.read(&format!("data/authority/eu-1/{name}"));
            wait_until("the files are fetched", || ["gossip.keys", "ca.pem"].into_iter().all(is_synced));
            // Both nodes reload their files, and the first certificates expire during the six steps.
            sleep(Duration::from_secs(6));
        }
    }
    us.kill();
    us.start();
    wait_for_cluster(&[&eu, &us]);
    assert_eq!(us.read("data/keys/node.key"), key);

    eu.succeed("cluster revoke us-1");
    wait_until("the node is excluded", || eu.members_up() == 1 && us.read("log").contains("certificate is revoked"));
}

#[test]
#[ignore = "slow"]
fn nodes_with_one_secret_form_a_cluster() {
    let network = Network::loopback();
    let [mut eu, mut us] = ["eu-1", "us-1"].map(|id| Host::new(&network, id));
    let seed = eu.addr(7071);
    let bootstrap = |host: &Host<'_>, secret: &str| {
        fs::write(host.path("secret"), secret).unwrap();
        host.run(&host.setup(&format!("bootstrap --secret-file {} --seed {seed}", host.path("secret").display())))
    };
    assert!(bootstrap(&eu, "short").1.contains("at least 32 characters") && !eu.path("etc/tidings.toml").exists());
    assert_eq!(bootstrap(&us, &"other".repeat(8)).0, 0);
    let other = us.succeed("cluster read-token");
    for host in [&mut eu, &mut us] {
        assert_eq!(bootstrap(host, &"shared".repeat(8)).0, 0);
        host.start();
    }
    wait_for_cluster(&[&eu, &us]);
    assert_ne!(us.succeed("cluster read-token"), other);
}

#[test]
#[ignore = "needs root"]
fn root_writes_keys_as_the_data_directory_owner() {
    let network = Network::loopback();
    let host = Host::new(&network, "eu-1");
    fs::create_dir(host.path("data")).unwrap();
    for path in [host.path(""), host.path("data")] {
        std::os::unix::fs::chown(path, Some(4321), Some(4321)).unwrap();
    }
    host.succeed(&host.setup("init"));
    host.succeed(&format!("keys rotate {} gossip", host.path("data/authority").display()));
    for name in ["", "ca.key", "tokens.json", "eu-1/node.key", "eu-1/gossip.keys"] {
        assert_eq!(fs::metadata(host.path("data/authority").join(name)).unwrap().uid(), 4321, "{name}");
    }
    let settings = fs::metadata(host.path("etc/tidings.toml")).unwrap();
    assert_eq!((settings.uid(), settings.mode() & 0o777), (0, 0o644));
}
