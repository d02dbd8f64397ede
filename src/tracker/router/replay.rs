//! Routes records from the event stream to the owners of their partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tidings_api::{PeerRecord, ReplayCounts};
use tidings_cluster::NodeId;
use tidings_cluster::link::Class;
use tidings_cluster::rpc::{RejectReason, ReplicationReply, ReplicationRequest};
use tidings_protocol::private::UserClient;
use tidings_protocol::{InfoHash, PeerAddr, Source};
use tidings_swarm::{AddressFamily, Layout, MAX_SKEW, Record, Second, Stamp};

use super::{Route, Router, Unavailable};
use crate::partition::merge::MergeCounts;
use crate::partition::record_codec::{self, RecordBatch};
use crate::partition::{query, with_layout};

/// Timeout of one attempt, before the allowance for the link.
const RPC_TIMEOUT: Duration = Duration::from_secs(4);
/// Records per visit to an owner. Announces wait for at most one visit.
const VISIT_RECORDS: usize = 512;

/// A validated record.
struct Restored {
    info_hash: InfoHash,
    peer: PeerAddr,
    client: Option<UserClient>,
    stamp: Stamp,
    age: u16,
}

/// The holder on which records are merged.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Local,
    Remote(NodeId),
}

type Groups = BTreeMap<Target, Vec<Restored>>;

impl Restored {
    fn encode<F: AddressFamily>(&self, batch: &mut RecordBatch) {
        let now = Second::default();
        if let Some(key) = F::key_of(self.peer, self.client) {
            batch.push_one(&self.info_hash, &Record::<F> { stamp: self.stamp, seen: now.minus(self.age), key }, now);
        }
    }
}

fn encode(records: &[Restored]) -> Vec<u8> {
    let mut batch = RecordBatch::default();
    for record in records {
        with_layout!(Layout::new(record.peer.family(), record.client.is_some()), F => record.encode::<F>(&mut batch));
    }
    batch.into_bytes()
}

impl Router {
    /// Merges records on their owners, which replicate the changes as usual. `region` is this node's.
    ///
    /// # Errors
    /// [`Unavailable`] if a partition has no responsive holder. Other records may have been merged.
    pub async fn replay(
        &self,
        records: Vec<PeerRecord>,
        region: &str,
        dry_run: bool,
    ) -> Result<ReplayCounts, Unavailable> {
        let now = self.clock.now().wall_millis;
        let mut counts = ReplayCounts::default();
        let mut pending = Vec::with_capacity(records.len());
        for record in records {
            let stamp = Stamp::from_bits(u64::from_be_bytes(record.stamp.0));
            // An owner would restamp it, which could resurrect a stopped peer on every run.
            if stamp.time().millis().max(record.time) > now + MAX_SKEW.as_millis() as u64 || record.address.port() == 0
            {
                counts.invalid += 1;
            } else if stamp.is_region_local() && record.region.as_deref() != Some(region) {
                counts.confined += 1;
            } else {
                let age = now.saturating_sub(record.time).div_ceil(1000).min(Second::MAX_AGE.into()) as u16;
                let peer = PeerAddr::new(record.address.ip(), record.address.port());
                let client = record.user_client.map(|bytes| UserClient::from_bytes(bytes.0));
                pending.push(Restored { info_hash: InfoHash(record.info_hash.0), peer, client, stamp, age });
            }
        }
        let mut merged = MergeCounts::default();
        let mut tried = Vec::new();
        while !pending.is_empty() {
            let groups = self.group_by_holder(std::mem::take(&mut pending), &tried)?;
            let attempts = groups.iter().map(|(target, records)| self.replay_at(target, records, dry_run));
            let results = join_all(attempts).await;
            for ((target, records), result) in groups.into_iter().zip(results) {
                match (result, target) {
                    (Some(more), _) => merged += more,
                    (None, Target::Local) => return Err(Unavailable),
                    (None, Target::Remote(node)) => {
                        tried.push(node);
                        pending.extend(records);
                    }
                }
            }
        }
        let MergeCounts { kept, changed, expired, rejected } = merged;
        Ok(ReplayCounts { changed, unchanged: kept.saturating_sub(changed), expired, rejected, ..counts })
    }

    /// Groups records by their next holder.
    fn group_by_holder(&self, records: Vec<Restored>, tried: &[NodeId]) -> Result<Groups, Unavailable> {
        let Some(routes) = self.routes() else { return Ok(Groups::from([(Target::Local, records)])) };
        let mut groups = Groups::new();
        for record in records {
            let target = match routes.next(self.owners.partition(self.owners.hash(&record.info_hash)), tried) {
                Route::Here(_) => Target::Local,
                Route::Node(_, _, Source::RemoteRegion) if record.stamp.is_region_local() => return Err(Unavailable),
                Route::Node(node, ..) => Target::Remote(routes.table.node(node).id.clone()),
                Route::NoHolder => return Err(Unavailable),
            };
            groups.entry(target).or_default().push(record);
        }
        Ok(groups)
    }

    async fn replay_at(&self, target: &Target, records: &[Restored], dry_run: bool) -> Option<MergeCounts> {
        let records = encode(records);
        let Target::Remote(node) = target else { return self.replay_here(&records, dry_run).await.ok() };
        let link = self.routes().and_then(|routes| Some(routes.remote(routes.table.index_of(node)?)?.link.clone()))?;
        let request = ReplicationRequest::Replay { dry_run, records: records.into() };
        match link.call(Class::Bulk, &request, link.timeout(RPC_TIMEOUT)).await {
            Ok(ReplicationReply::Replayed { kept, changed, expired, rejected }) => {
                Some(MergeCounts { kept, changed, expired, rejected })
            }
            _ => None,
        }
    }

    /// Merges packed records on this node's owners. It hands them on if their partitions are not its own.
    pub(crate) async fn replay_here(&self, records: &[u8], dry_run: bool) -> Result<MergeCounts, RejectReason> {
        let owners = &self.owners;
        let mut counts = MergeCounts::default();
        let mut visits = BTreeMap::<_, Vec<(_, RecordBatch)>>::new();
        let owner_count = owners.load().len();
        for swarm in record_codec::swarms(records) {
            let swarm = swarm.map_err(|_| RejectReason::Malformed)?;
            let partition = owners.partition(owners.hash(&swarm.info_hash));
            let batches = visits.entry(owners.owner_of(partition, owner_count)).or_default();
            match batches.last_mut().filter(|(_, batch)| batch.records < VISIT_RECORDS) {
                Some((_, batch)) => batch.push_swarm(&swarm),
                None => batches.push_mut((partition, RecordBatch::default())).1.push_swarm(&swarm),
            }
        }
        let replicate_with = self.cluster.is_some().then(|| owners.hasher());
        for (partition, batch) in visits.into_values().flatten() {
            let merged = owners.ask(partition, query::replay(batch, dry_run, replicate_with));
            counts += merged.await.ok_or(RejectReason::Overloaded)?;
            // The last holder is handing the partition over. Its records are newer than any of its cached replies.
            if let Some(cluster) = &self.cluster
                && !dry_run
                && !cluster.routes.load().table.is_held_here(partition)
            {
                cluster.stale.clear();
            }
        }
        // This node may have handed over its own records meanwhile, and would exit with these.
        if self.routes().is_some_and(|routes| routes.table.is_stopping()) {
            return Err(RejectReason::NotHeld);
        }
        Ok(counts)
    }
}
