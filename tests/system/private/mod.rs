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

use tidings_testkit::http::escaped;

pub use tidings_testkit::cluster::private::{info_hash, passkey};
pub use tidings_testkit::http::text_field;

/// The query of a seeder's announce without transfers. Parameters in `rest` take precedence.
pub fn query(torrent: u32, rest: &str) -> String {
    let hash = escaped(&info_hash(torrent));
    format!("info_hash={hash}&peer_id=-qB5000-0123456789ab&port=51413&uploaded=0&downloaded=0&left=0{rest}")
}

/// The request target of [`query`] with a credential.
pub fn target(credential: &str, torrent: u32, rest: &str) -> String {
    format!("/announce/{credential}?{}", query(torrent, rest))
}
