//! What the site's staff pages show. PHP discards a reply in which one field has the wrong JSON type.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde_json::{Map, Value, json};
use tidings_accounting::{LedgerTime, Metrics};
use tokio::time::sleep;

use crate::credit::IS_LISTED;
use crate::database::{Connection, Result, Row, binary, list};
use crate::model::{SiteTorrent, download_factor, upload_factor};
use crate::{Adapter, time};

const WINDOW_SECONDS: [u32; 5] = [1, 10, 60, 900, 7200];
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const UNREGISTERED_INTERVAL: Duration = Duration::from_secs(5);
/// A user who has this many rows in `unregistered_info_hashes` gets no more until the site has deleted some.
const MAX_UNREGISTERED_ROWS: usize = 1000;

/// The requests and the answered announces of this node.
pub(crate) struct Rates {
    created: LedgerTime,
    series: [Series; 2],
}

#[derive(Default)]
struct Series {
    total: u64,
    last: LedgerTime,
    /// Exponentially weighted moving averages, per second, one for each window.
    rates: [f64; WINDOW_SECONDS.len()],
}

impl Rates {
    pub(crate) fn new(created: LedgerTime) -> Self {
        Self { created, series: Default::default() }
    }

    fn sample(&mut self, totals: [u64; 2], now: LedgerTime) {
        for (series, total) in self.series.iter_mut().zip(totals) {
            let new = total - std::mem::replace(&mut series.total, total);
            series.last = if new > 0 { now } else { series.last };
            for (rate, window) in series.rates.iter_mut().zip(WINDOW_SECONDS) {
                let weight = 1.0 - (-SAMPLE_INTERVAL.as_secs_f64() / f64::from(window)).exp();
                *rate += weight * (new as f64 / SAMPLE_INTERVAL.as_secs_f64() - *rate);
            }
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        let seconds = |stamp: LedgerTime| json!(stamp.since(LedgerTime::ZERO).as_secs_f64());
        let mut fields = Map::from_iter([("created_at".into(), seconds(self.created))]);
        for (name, series) in ["request", "announce_response"].into_iter().zip(&self.series) {
            fields.insert(format!("last_{name}_at"), seconds(series.last));
            for (window, rate) in WINDOW_SECONDS.iter().zip(series.rates) {
                fields.insert(format!("{name}s_per_{window}s"), json!(rate));
            }
        }
        fields.into()
    }
}

/// Samples the request rates, and reports the unregistered torrents that users announce at any node.
pub(crate) async fn run(adapter: Arc<Adapter>) {
    let sample = async {
        loop {
            sleep(SAMPLE_INTERVAL).await;
            let Metrics { replicated, local, unrecorded, .. } = adapter.private.accounting.metrics();
            let answered = replicated.load(Relaxed) + local.load(Relaxed);
            let failed = unrecorded.load(Relaxed) + adapter.outcomes.refused_announces();
            adapter.rates.lock().sample([answered + failed, answered], adapter.private.wall_time());
        }
    };
    let report = async {
        let mut last_error = String::new();
        loop {
            sleep(UNREGISTERED_INTERVAL).await;
            if let Err(error) = report_unregistered(&adapter).await {
                adapter.report("unregistered torrents", &error, &mut last_error);
            }
        }
    };
    tokio::join!(sample, report);
}

async fn report_unregistered(adapter: &Adapter) -> Result<()> {
    if !adapter.metrics.is_writer.load(Relaxed) {
        return Ok(());
    }
    let announced = adapter.private.unregistered.take_from_cluster().await;
    if announced.is_empty() {
        return Ok(());
    }
    let mut connection = adapter.connect().await?;
    let sql = format!(
        "SELECT user_id FROM unregistered_info_hashes WHERE user_id IN ({}) \
         GROUP BY user_id HAVING COUNT(*) >= {MAX_UNREGISTERED_ROWS}",
        list(announced.keys())
    );
    let full: BTreeSet<u32> = connection.select(sql, |row| row.get::<u32>("user_id")).await?;
    let now = time::storable(time::NOW);
    let mut rows = Vec::new();
    for (user, info_hashes) in announced.iter().filter(|(user, _)| !full.contains(user)) {
        rows.extend(info_hashes.iter().map(|info_hash| format!("({user},{},{now},{now})", binary(**info_hash))));
    }
    if !rows.is_empty() {
        // `IGNORE` skips a user who has been deleted.
        let insert = format!(
            "INSERT IGNORE INTO unregistered_info_hashes (user_id, info_hash, created_at, updated_at) VALUES {} \
             ON DUPLICATE KEY UPDATE updated_at = {now}",
            list(rows)
        );
        connection.execute(insert).await?;
    }
    Ok(())
}

impl Connection {
    pub(crate) async fn torrent(&mut self, id: u32) -> Result<Option<Value>> {
        let peer = |row: &Row| {
            let user = row.count(0);
            let fields = json!({
                "user_id": user, "torrent_id": id, "ip_address": row.ip(2)?.to_string(), "port": row.count(3),
                "updated_at": row.count(4), "uploaded": row.count(5), "downloaded": row.count(6),
                "is_seeder": row.flag(7), "is_active": row.flag(8), "is_visible": row.flag(9),
                "is_connectable": row.flag(10), "has_sent_completed": false,
            });
            Some((format!("{user}-{}", hex::encode(row.bytes(1))), fields))
        };
        let peers = format!(
            "SELECT user_id, peer_id, ip, port, {}, uploaded, downloaded, seeder, active, visible, connectable \
             FROM peers WHERE torrent_id = {id}",
            time::seconds("updated_at")
        );
        let peers: Map<_, _> = self.select(peers, peer).await?;
        let torrent = |row: &Row| {
            let download_factor = download_factor(row.count(5));
            let upload_factor = upload_factor(row.flag(6));
            let status = SiteTorrent { id, status: row.get(0)?, download_factor, upload_factor }.status();
            Some(json!({
                "id": id, "status": status, "is_deleted": row.flag(1), "peers": peers,
                "seeders": row.count(2), "leechers": row.count(3), "times_completed": row.count(4),
                "download_factor": download_factor, "upload_factor": upload_factor,
            }))
        };
        let columns = "status, deleted_at IS NOT NULL, seeders, leechers, times_completed, free, doubleup";
        self.select_one(format!("SELECT {columns} FROM torrents WHERE id = {id}"), torrent).await
    }

    pub(crate) async fn user(&mut self, id: u32) -> Result<Option<Value>> {
        let count =
            |seeder| format!("(SELECT COUNT(*) FROM peers WHERE user_id = {id} AND seeder = {seeder} AND {IS_LISTED})");
        let sql = format!(
            "SELECT group_id, passkey, can_download, is_donor, is_lifetime, {}, {} FROM users \
             WHERE id = {id} AND deleted_at IS NULL",
            count(1),
            count(0)
        );
        let user = |row: &Row| {
            Some(json!({
                "id": id, "group_id": row.count(0), "passkey": String::from_utf8_lossy(row.bytes(1)),
                "can_download": row.flag(2), "is_donor": row.flag(3), "is_lifetime": row.flag(4),
                "num_seeding": row.count(5), "num_leeching": row.count(6),
                "receive_seed_list_rates": { "rates": [] }, "receive_leech_list_rates": { "rates": [] },
            }))
        };
        self.select_one(sql, user).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_are_rates_per_second() {
        let mut rates = Rates::new(LedgerTime::ZERO);
        for second in 1..=30 {
            rates.sample([10 * second; 2], LedgerTime::from_millis(1000 * second));
        }
        let statistics = rates.to_json();
        for (name, expected) in [("requests_per_1s", 10.0), ("requests_per_10s", 9.5), ("requests_per_60s", 3.9)] {
            let rate = statistics[name].as_f64().unwrap();
            assert!((rate - expected).abs() < 0.1, "{name}: {rate}");
        }
    }
}
