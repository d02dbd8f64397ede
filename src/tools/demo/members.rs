//! The users and torrents of `tidings demo --private`.

use std::time::Duration;

use anyhow::Context;
use tidings_api::{ApiClient, SavedUser, TorrentInfo, TorrentSpec, TorrentsRequest, UserSpec, UsersRequest};
use tidings_load::Site;
use tidings_protocol::InfoHash;
use tokio::time::sleep;

const USERS: [&str; 8] = ["ann", "bob", "cleo", "dan", "eve", "finn", "gus", "hana"];
const TORRENTS: u8 = 5;
/// Time for users and torrents to reach all nodes.
const PROPAGATION_DELAY: Duration = Duration::from_millis(1500);

/// The users whose clients are in one region.
pub(super) struct Members {
    /// In the order of the passkeys.
    pub ids: Vec<u32>,
    pub site: Site,
}

/// Registers the users and torrents through `admin`, and divides the users among the regions.
pub(super) async fn register(admin: &ApiClient, regions: usize) -> anyhow::Result<Vec<Members>> {
    let info_hash = |number: u8| {
        let mut bytes = *b"0-tidings-demo-hash!";
        bytes[0] += number;
        InfoHash(bytes)
    };
    let info_hashes: Vec<_> = (1..=TORRENTS).map(info_hash).collect();
    // The first torrent is freeleech.
    let torrent = |(at, info_hash): (usize, &InfoHash)| TorrentSpec {
        info_hash: info_hash.to_string(),
        download_factor: (at == 0).then_some(0),
        ..TorrentSpec::default()
    };
    let torrents = TorrentsRequest { torrents: info_hashes.iter().enumerate().map(torrent).collect() };
    let _: Vec<TorrentInfo> =
        admin.post("/api/v1/private/torrents", &torrents).await.context("cannot register the torrents")?;
    let user = |(id, name): (u32, &str)| UserSpec { id: Some(id), name: Some(name.into()), ..UserSpec::default() };
    let users = UsersRequest { users: (1..).zip(USERS).map(user).collect() };
    let users: Vec<SavedUser> = admin.post("/api/v1/private/users", &users).await.context("cannot add the users")?;
    sleep(PROPAGATION_DELAY).await;

    let members = |region| {
        let users = users.iter().skip(region).step_by(regions);
        let passkeys = users.clone().map(|user| user.passkey.clone().unwrap_or_default()).collect();
        Members { ids: users.map(|user| user.id).collect(), site: Site { passkeys, info_hashes: info_hashes.clone() } }
    };
    Ok((0..regions).map(members).collect())
}
