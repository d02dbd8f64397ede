//! Private mode: credentials, accounting, and the UNIT3D adapter against a database.

mod chaos;
mod credentials;
pub mod load;
mod members;
mod migration;
mod recordings;
mod restores;
mod storage;
mod unit3d;

use std::io;
use std::net::SocketAddr;

use tidings_protocol::client::{HttpClient, read_announce};
use tidings_testkit::http::escaped;
pub use tidings_testkit::site::{Site, info_hash, passkey, text_field};

/// The query of a seeder's announce without transfers. Parameters in `rest` take precedence.
pub fn query(torrent: u32, rest: &str) -> String {
    let hash = escaped(&info_hash(torrent));
    format!("info_hash={hash}&peer_id=-qB5000-0123456789ab&port=51413&uploaded=0&downloaded=0&left=0{rest}")
}

/// The request target of [`query`] with a credential.
pub fn target(credential: &str, torrent: u32, rest: &str) -> String {
    format!("/announce/{credential}?{}", query(torrent, rest))
}

/// Extracts a number from a bencoded dictionary.
#[track_caller]
pub fn number_field(body: &[u8], key: &str) -> u64 {
    let text = String::from_utf8_lossy(body);
    let Some((_, rest)) = text.split_once(&format!("{}:{key}i", key.len())) else { panic!("no {key} in {text}") };
    rest.split_once('e').unwrap().0.parse().unwrap()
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
