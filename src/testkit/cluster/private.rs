//! A private tracker with users and torrents.

use std::collections::BTreeSet;
use std::io::Write;
use std::ops::{Deref, DerefMut};
use std::process::Stdio;

use serde_json::Value;

use super::binary::binary;
use super::cluster::Cluster;
use super::http::{self, Reply, escaped};
use super::network::Network;
use super::wait::{wait_for_ok, wait_until};

/// A cluster in private mode, with a data directory per node.
pub struct Site {
    cluster: Cluster,
    /// The nodes that were or will be started. A new private cluster waits for all seeds, so no others may be among
    /// them. `None` keeps the seeds of `cluster-configs`.
    seeds: Option<BTreeSet<String>>,
}

impl From<Cluster> for Site {
    fn from(cluster: Cluster) -> Self {
        Self { cluster, seeds: None }
    }
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Site {
    pub fn start(network: Network, nodes: &[&str], settings: &[&str]) -> Self {
        let cluster = Cluster::new(network, &[&["private.enabled=true"], settings].concat());
        let mut site = Self { cluster, seeds: Some(nodes.iter().map(|node| (*node).to_owned()).collect()) };
        for node in nodes {
            site.launch(node, &[]);
        }
        site.wait_ready();
        site
    }

    /// Starts or restarts a node without waiting for it.
    pub fn launch(&mut self, node: &str, settings: &[String]) {
        let mut own = vec![format!("node.data_dir={}", self.dir.path().join(node).display())];
        if let Some(seeds) = &mut self.seeds {
            seeds.insert(node.to_owned());
            let addrs: Vec<_> = seeds.iter().map(|seed| self.cluster.gossip(seed).to_string()).collect();
            own.push(format!("cluster.seeds={addrs:?}"));
        }
        self.start_node_with(node, &[&own, settings].concat());
    }

    /// Waits until every node sees all others up, holds its partitions, and has the users and totals.
    pub fn wait_ready(&self) {
        self.cluster.wait_ready();
        let is_loading = |status: Value| {
            status["conditions"].as_array().unwrap().iter().any(|condition| condition["name"] == "loading")
        };
        for node in self.seeds.iter().flatten() {
            wait_until(&format!("{node} has the users and totals"), || !self.try_status(node).is_some_and(is_loading));
        }
    }

    /// Runs a command against a node. Returns its standard output, or its standard error if it fails.
    pub fn try_run(&self, node: &str, arguments: &str, input: &str) -> Result<String, String> {
        let mut command = self.network.command(&node[..2], &binary());
        command.args(arguments.split(' ')).args([
            "--admin",
            &format!("{}:7070", self.network.ip(node)),
            "--token-file",
        ]);
        command.arg(self.dir.path().join(node).join("admin-token"));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    #[track_caller]
    pub fn json(&self, node: &str, arguments: &str) -> Value {
        serde_json::from_str(&self.try_run(node, &format!("{arguments} --json"), "").unwrap()).unwrap()
    }

    /// Imports users with the IDs `1..=users` and the passkeys of [`passkey`], and torrents likewise.
    pub fn populate(&self, node: &str, users: u32, torrents: u32) {
        let user = |id| format!("{{\"id\":{id},\"name\":\"user{id}\",\"passkey\":\"{}\"}}\n", passkey(id));
        let torrent = |id| format!("{{\"id\":{id},\"info_hash\":\"{}\"}}\n", hex::encode(info_hash(id)));
        self.try_run(node, "private torrent import -", &(1..=torrents).map(torrent).collect::<String>()).unwrap();
        self.try_run(node, "private user import -", &(1..=users).map(user).collect::<String>()).unwrap();
    }

    pub fn request(&self, node: &str, target: &str) -> Reply {
        self.request_from("192.0.2.1", node, target)
    }

    /// The node believes the address `client` if `announce.trusted_proxies` has its own network.
    pub fn request_from(&self, client: &str, node: &str, target: &str) -> Reply {
        let addr = self.announce(node);
        let headers = format!("user-agent: Deluge\r\nx-forwarded-for: {client}\r\n");
        self.network.enter(&node[..2], || http::get_with(addr, target, &headers))
    }

    /// Returns the failure reason, if there is one.
    pub fn failure(&self, node: &str, target: &str) -> Option<String> {
        text_field(&self.request(node, target).body, "failure reason")
    }

    /// Waits until a node accepts a credential for a torrent.
    #[track_caller]
    pub fn wait_for_access(&self, node: &str, credential: &str, torrent: u32) {
        let scrape = format!("/scrape/{credential}?info_hash={}", escaped(&info_hash(torrent)));
        wait_for_ok(&format!("{node} knows the credential"), || {
            let reply = self.request(node, &scrape);
            if reply.contains(&info_hash(torrent)) { Ok(()) } else { Err(reply.text()) }
        });
    }
}

pub fn passkey(user: u32) -> String {
    format!("{user:032}")
}

/// Spread over the key space like real hashes. MariaDB computes the same with `UNHEX(SHA1(id))`.
pub fn info_hash(torrent: u32) -> [u8; 20] {
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, torrent.to_string().as_bytes());
    digest.as_ref().try_into().unwrap()
}

/// Extracts a string from a bencoded dictionary.
pub fn text_field(body: &[u8], key: &str) -> Option<String> {
    let text = String::from_utf8_lossy(body);
    let (length, rest) = text.split_once(&format!("{}:{key}", key.len()))?.1.split_once(':')?;
    Some(rest[..length.parse().ok()?].to_owned())
}
