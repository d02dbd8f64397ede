//! Tidings: a clustered BitTorrent tracker.
//!
//! Every node serves every torrent. Consistent hashing assigns each info hash to a primary and to replicas in every
//! region, so nodes can join, leave and fail without interrupting the clients of other nodes. A standalone tracker runs
//! the same code.
//!
//! The `tidings` binary is the usual way to run a node. This crate runs one in-process, for example in tests:
//!
//! ```
//! use std::sync::Arc;
//!
//! use tidings_protocol::client::{AnnounceParams, HttpClient, announce_target, read_announce};
//! use tidings_common::clock::SystemClock;
//! use tidings_config::Settings;
//! use tidings_node::server::member::Reach;
//! use tidings_node::server::{Launch, Node};
//! use tidings_protocol::{Event, InfoHash};
//! use tidings_protocol::udp::Peers;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?.block_on(async {
//! // Port 0 selects a free port.
//! let mut settings = Settings::default();
//! settings.announce.udp_listen = vec!["127.0.0.1:0".parse()?];
//! settings.announce.http_listen = vec!["127.0.0.1:0".parse()?];
//! settings.announce.threads = 1;
//! settings.admin.listen = None;
//! let node = Node::launch(Launch::default(), settings, Arc::new(SystemClock::start()), None).await?;
//!
//! let addr = node.addrs().http[0];
//! let mut client = HttpClient::new(addr, &addr.to_string(), None);
//! let mut peer = AnnounceParams {
//!     info_hash: InfoHash([0xab; 20]),
//!     peer_id: *b"-TR4060-k8hj0wgej6ch",
//!     key: 0,
//!     event: Event::Started,
//!     left: 0,
//!     num_want: 50,
//!     port: 6881,
//! };
//!
//! // A seeder, which has nothing left to download.
//! let mut target = Vec::new();
//! announce_target(&mut target, "/announce", &peer);
//! client.get(&target).await?;
//!
//! // A leecher receives the seeder's address.
//! (peer.left, peer.port) = (1 << 20, 6882);
//! target.clear();
//! announce_target(&mut target, "/announce", &peer);
//! let reply = client.get(&target).await?;
//! let reply = read_announce(reply.body())?;
//! assert_eq!((reply.seeders, reply.leechers), (Some(1), Some(1)));
//! // 127.0.0.1:6881
//! assert_eq!(reply.peers, Some(Peers::V4(&[[127, 0, 0, 1, 0x1a, 0xe1]])));
//!
//! node.depart(Reach::Cluster).await;
//! # Ok(())
//! # })
//! # }
//! ```

#![warn(unreachable_pub)]

pub mod backup;
mod data_dir;
pub mod enrollment;
pub mod server;

/// Keeps failing seeds in this crate. By default, all crates would share one directory beside them.
#[cfg(test)]
fn proptest_config() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, FileFailurePersistence};
    Config::with_failure_persistence(FileFailurePersistence::SourceParallel("node/proptest-regressions"))
}
