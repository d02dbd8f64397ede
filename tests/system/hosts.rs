//! Hosts that are set up and operated with the commands of the guides.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;
use tidings_testkit::binary::binary;
use tidings_testkit::clock::clock_offset;
use tidings_testkit::network::Network;
use tidings_testkit::process::{Process, Run};
use tidings_testkit::wait::wait_until;

/// A host with its own address, settings file and data directory.
pub struct Host<'a> {
    pub network: &'a Network,
    pub id: &'static str,
    pub ip: String,
    /// Declared before `dir`, so that the node is killed before its files are removed.
    pub node: Option<Process>,
    pub dir: TempDir,
    /// The error of the wall clock in libfaketime's syntax, such as `+8h`. It applies from the next start.
    pub clock: Option<&'static str>,
}

impl<'a> Host<'a> {
    pub fn new(network: &'a Network, id: &'static str) -> Self {
        Self { network, id, ip: network.ip(id).to_string(), dir: TempDir::new().unwrap(), node: None, clock: None }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn command(&self, arguments: &str) -> Command {
        let mut command = self.network.command(&self.id[..2], &binary());
        command.env("TIDINGS_CONFIG", self.path("etc/tidings.toml")).args(arguments.split_whitespace());
        command
    }

    /// Returns the exit code and the combined output.
    pub fn run(&self, arguments: &str) -> (i32, String) {
        self.command(arguments).outcome()
    }

    #[track_caller]
    pub fn succeed(&self, arguments: &str) -> String {
        let (code, text) = self.run(arguments);
        assert_eq!(code, 0, "{arguments}: {text}");
        text
    }

    /// Returns a `cluster` command with the flags that several hosts need to share a machine.
    pub fn setup(&self, command: &str) -> String {
        let Self { id, ip, .. } = self;
        let data = self.path("data");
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
    pub fn init(&mut self, flags: &str) -> String {
        let text = self.succeed(&self.setup(&format!("init {flags}")));
        self.start();
        token_in(&text).to_owned()
    }

    pub fn join(&mut self, token: &str) {
        self.succeed(&self.setup(&format!("join --token {token}")));
        self.start();
    }

    pub fn start(&mut self) {
        let mut command = self.command("serve");
        command.envs(self.clock.into_iter().flat_map(clock_offset));
        self.node = Some(Process::logging_to(command, &self.path("log")));
        let admin = self.addr(7070);
        wait_until("the node is running", || self.network.enter(&self.id[..2], || TcpStream::connect(admin).is_ok()));
    }

    pub fn kill(&mut self) {
        self.node = None;
    }

    pub fn addr(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.ip.parse().unwrap(), port)
    }

    pub fn members_up(&self) -> usize {
        self.run("status").1.lines().filter(|line| line.contains("  up  ")).count()
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub fn is_untouched(&self) -> bool {
        fs::read_dir(self.dir.path()).unwrap().next().is_none()
    }
}

/// Runs `tidings cluster init FLAGS` on the first host, joins the others, and waits until all are up.
pub fn form<'a, const N: usize>(network: &'a Network, ids: [&'static str; N], flags: &str) -> [Host<'a>; N] {
    let mut hosts = ids.map(|id| Host::new(network, id));
    let token = hosts[0].init(flags);
    for host in &mut hosts[1..] {
        host.join(&token);
    }
    wait_for_cluster(&hosts.each_ref());
    hosts
}

pub fn wait_for_cluster(hosts: &[&Host<'_>]) {
    // These begin as warnings.
    let transient =
        ["loading", "under_replicated", "isolated", "network_fault", "node_down", "does not respond", "does not admit"];
    let is_healthy = |host: &&Host<'_>| {
        let (code, status) = host.run("status");
        code == 0 && !transient.iter().any(|text| status.contains(text)) && host.members_up() == hosts.len()
    };
    wait_until("all nodes are up", || hosts.iter().all(is_healthy));
}

/// Returns the join token in the output of a command.
pub fn token_in(text: &str) -> &str {
    text.split_whitespace().find(|word| word.starts_with("tidings1-")).unwrap()
}
