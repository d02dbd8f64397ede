//! A private tracker with users and torrents.

use super::Cluster;
use crate::http::{self, Reply, escaped, text_field};
use crate::network::Network;
use crate::wait::wait_for_ok;

impl Cluster {
    /// Starts nodes in private mode, each with a data directory, and waits until they are ready.
    pub fn private(network: Network, nodes: &[&str], settings: &[&str]) -> Self {
        let mut cluster = Self::new(network, &[&["private.enabled=true"], settings].concat());
        cluster.seeds = Some(nodes.iter().map(|node| (*node).to_owned()).collect());
        cluster.launch_nodes(nodes);
        cluster
    }

    /// Waits until every running node accepts a user's passkey for a torrent.
    #[track_caller]
    pub fn wait_for_user(&self, user: u32, torrent: u32) {
        for node in self.nodes.keys() {
            self.wait_for_access(node, &passkey(user), torrent);
        }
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
