//! Tidings: a clustered BitTorrent tracker.
//!
//! Every node answers for every torrent. Consistent hashing assigns each info hash to an owner and to replicas in every
//! region, so that nodes can come, go and fail while clients of the others notice nothing. The same code runs as a single
//! tracker without a cluster.
//!
//! Most people want the `tidings` binary. This library is for programs that run a tracker in-process, above all tests:
//!
//! ```
//! use std::sync::Arc;
//!
//! use tidings_protocol::client::{AnnounceParams, HttpClient, announce_target, read_announce};
//! use tidings_common::clock::SystemClock;
//! use tidings_common::config::Settings;
//! use tidings_node::server::Node;
//! use tidings_protocol::{Event, InfoHash};
//! use tidings_protocol::udp::Peers;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?.block_on(async {
//! // A node on ports that the system chooses.
//! let mut settings = Settings::default();
//! settings.announce.udp = vec!["127.0.0.1:0".parse()?];
//! settings.announce.http = vec!["127.0.0.1:0".parse()?];
//! settings.announce.threads = 1;
//! settings.ops.listen = None;
//! let node = Node::start(settings, Arc::new(SystemClock::start()), None).await?;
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
//! // A leecher, which gets the seeder back.
//! (peer.left, peer.port) = (1 << 20, 6882);
//! target.clear();
//! announce_target(&mut target, "/announce", &peer);
//! let reply = client.get(&target).await?;
//! let reply = read_announce(reply.body())?;
//! assert_eq!((reply.seeders, reply.leechers), (Some(1), Some(1)));
//! // 127.0.0.1:6881
//! assert_eq!(reply.peers, Some(Peers::V4(&[[127, 0, 0, 1, 0x1a, 0xe1]])));
//!
//! node.stop().await;
//! # Ok(())
//! # })
//! # }
//! ```

pub mod access;
pub mod frontend;
pub mod net;
pub mod ops;
pub mod partition;
pub mod router;
pub mod server;
