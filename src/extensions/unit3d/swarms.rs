//! Fills the swarms with the peers that another tracker has written to the site's database.

use std::net::SocketAddr;

use tidings_api::{Hex, PeerRecord};
use tidings_protocol::private::UserClient;
use tidings_swarm::{HlcTime, Role, Stamp};

use crate::credit::IS_LISTED;
use crate::database::{Result, Row};
use crate::{Adapter, schema, time};

/// Number of records that are merged at once.
const BATCH_LEN: usize = 4096;

/// Merges the listed peers that are newer than the last announce of their account here.
///
/// Each is stamped with the time of its row, so this is safe to repeat, and loses to any later announce.
pub(crate) async fn load(adapter: &Adapter) -> Result<()> {
    // The accounts of another cluster say nothing about these swarms.
    let ledger = adapter.progress().unwrap_or_default().ledger;
    let sql = format!(
        "SELECT torrents.info_hash, peers.user_id, peers.peer_id, peers.ip, peers.port, peers.seeder, {time} AS time \
         FROM peers JOIN torrents ON torrents.id = peers.torrent_id JOIN users ON users.id = peers.user_id \
         LEFT JOIN tidings_accounts AS given ON given.user_id = peers.user_id AND given.incarnation = {incarnation} \
             AND given.torrent = {torrent_id} AND given.ledger = {ledger} \
         WHERE {IS_LISTED} AND NOT ({is_ahead}) AND {time} > COALESCE(given.announced, 0)",
        time = time::seconds("peers.updated_at"),
        incarnation = schema::incarnation(),
        torrent_id = schema::torrent_id(),
        is_ahead = time::IS_AHEAD,
    );
    let records: Vec<_> = adapter.connect().await?.select(sql, record).await?;
    let mut peers = 0;
    for batch in records.chunks(BATCH_LEN) {
        // Private mode has no data residency, so the region does not matter.
        peers += adapter.router.replay(batch.to_vec(), "", false).await?.changed;
    }
    if peers > 0 {
        tracing::info!(event = "unit3d_peers_loaded", peers, "loaded the peers of the previous tracker");
    }
    Ok(())
}

fn record(row: &Row) -> Option<PeerRecord> {
    let client = UserClient::new(row.get("user_id")?, row.bytes("peer_id").try_into().ok()?);
    let time = row.count("time") * 1000;
    let role = if row.flag("seeder") { Role::Seeder } else { Role::Leecher };
    Some(PeerRecord {
        info_hash: Hex(row.bytes("info_hash").try_into().ok()?),
        address: SocketAddr::new(row.ip("ip")?, row.get("port")?),
        user_client: Some(Hex(client.to_bytes())),
        stamp: Hex(Stamp::new(HlcTime::from_millis(time), role, false).to_bits().to_be_bytes()),
        time,
        region: None,
    })
}
