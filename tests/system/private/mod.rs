//! Private mode: credentials, accounting, and the UNIT3D adapter against MariaDB.

mod chaos;
mod cost;
mod credentials;
pub mod mariadb;
mod recordings;
mod storage;
mod unit3d;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::process::Stdio;

use serde_json::Value;
use tidings_protocol::client::{HttpClient, read_announce};
use tidings_testkit::binary::binary;
use tidings_testkit::cluster::Cluster;
use tidings_testkit::http::{self, Reply, escaped};
use tidings_testkit::network::Network;
use tidings_testkit::wait::wait_for_ok;

/// A cluster in private mode, with a data directory per node.
pub struct Site(pub Cluster);

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.0
    }
}

impl Site {
    pub fn start(network: Network, nodes: &[&str], settings: &[&str]) -> Self {
        let mut site = Self(Cluster::new(network, &[&["private.enabled=true"], settings].concat()));
        nodes.iter().for_each(|node| site.launch(node, &[]));
        site.wait_ready();
        site
    }

    /// Starts or restarts a node without waiting for it.
    pub fn launch(&mut self, node: &str, settings: &[String]) {
        let data_dir = format!("node.data_dir={}", self.dir.path().join(node).display());
        self.start_node_with(node, &[&[data_dir], settings].concat());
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
        self.try_run(node, "torrent import -", &(1..=torrents).map(torrent).collect::<String>()).unwrap();
        self.try_run(node, "user import -", &(1..=users).map(user).collect::<String>()).unwrap();
    }

    pub fn request(&self, node: &str, target: &str) -> Reply {
        let addr = self.announce(node);
        self.network
            .enter(&node[..2], || http::get_with(addr, target, "user-agent: Deluge\r\nx-forwarded-for: 192.0.2.1\r\n"))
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

/// The query of a seeder's announce without transfers. Parameters in `rest` take precedence.
pub fn query(torrent: u32, rest: &str) -> String {
    let hash = escaped(&info_hash(torrent));
    format!("info_hash={hash}&peer_id=-qB5000-0123456789ab&port=51413&uploaded=0&downloaded=0&left=0{rest}")
}

/// The request target of [`query`] with a credential.
pub fn target(credential: &str, torrent: u32, rest: &str) -> String {
    format!("/announce/{credential}?{}", query(torrent, rest))
}

/// Extracts a string from a bencoded dictionary.
pub fn text_field(body: &[u8], key: &str) -> Option<String> {
    let text = String::from_utf8_lossy(body);
    let (length, rest) = text.split_once(&format!("{}:{key}", key.len()))?.1.split_once(':')?;
    Some(rest[..length.parse().ok()?].to_owned())
}

/// Returns a keep-alive client that uses the same URL for every node, as clients behind one name do.
pub fn client(addr: SocketAddr) -> HttpClient {
    HttpClient::new(addr, "tracker.test", None)
}

/// Sends an announce and returns the `tracker id` of a successful reply, if it has one.
pub async fn tracker_id(client: &mut HttpClient, target: &str) -> io::Result<Option<String>> {
    let reply = client.get(target.as_bytes()).await.map_err(io::Error::other)?;
    read_announce(reply.body()).map_err(io::Error::other)?;
    Ok(text_field(reply.body(), "tracker id"))
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}
