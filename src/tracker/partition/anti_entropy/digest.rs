//! Reads and scrubs the [`Digest`]s that the stores maintain.

pub use tidings_cluster::rpc::Window;
use tidings_swarm::{AddressFamily, Checksum, Digest, HlcTime, Layout, Partition, Record, Role, Second, Stamp, V4};

use super::scan::{self, LocalCopy, OwnerUnavailable, Reader, ScanCursor, ScanScope, ScannedSwarm, Visitor};
use crate::partition::{Partitions, map_stores};

/// Returns the checksum of the records of all stores in all epochs that overlap `window`.
pub fn checksum(partitions: &Partitions, partition: Partition, window: Window, shareable_only: bool) -> Checksum {
    sum(partitions, partition, |digest| digest.records(window.from..window.to, shareable_only))
}

fn sum(partitions: &Partitions, partition: Partition, part: impl Fn(&Digest) -> Checksum) -> Checksum {
    let digests = map_stores!(partitions, |store| store.digest(partition));
    digests.into_iter().flatten().fold(Checksum::default(), |sum, digest| sum + part(digest))
}

/// Returns the checksum of each window, and that of the completed counts.
pub(super) async fn read(
    copy: &impl LocalCopy,
    windows: Vec<Window>,
) -> Result<(Vec<Checksum>, Checksum), OwnerUnavailable> {
    let partition = copy.partition();
    let shareable_only = copy.shareable_only();
    copy.visit(move |partitions, _| {
        let records = windows.iter().map(|window| checksum(partitions, partition, *window, shareable_only));
        // The counts include peers that stay in their region.
        let completed =
            if shareable_only { Checksum::default() } else { sum(partitions, partition, Digest::completed) };
        (records.collect(), completed)
    })
    .await
}

/// Recomputes the digests of a partition from its records. Returns whether they were corrupt.
pub(super) async fn scrub(copy: &impl LocalCopy) -> Result<bool, OwnerUnavailable> {
    let partition = copy.partition();
    copy.visit(move |partitions, _| {
        for digest in digests_mut(partitions, partition) {
            digest.begin_scrub();
        }
    })
    .await?;
    let scope = ScanScope { shareable_only: false, ..copy.scope(u64::MAX) };
    let (Recomputed(recomputed), _) = scan::read(copy, scope, ScanCursor::START, Recomputed::default()).await?;
    copy.visit(move |partitions, _| {
        let digests = digests_mut(partitions, partition).zip(&recomputed);
        digests.fold(false, |corrupt, (digest, recomputed)| digest.finish_scrub(recomputed) | corrupt)
    })
    .await
}

/// Adds a nonexistent record with the stamp time `millis` to a digest, for fault injection.
pub(super) fn corrupt(partitions: &mut Partitions, partition: Partition, millis: u64) {
    if let Some(digest) = partitions.v4.digest_mut(partition) {
        let stamp = Stamp::new(HlcTime::from_millis(millis), Role::Leecher, false);
        digest.insert(0, &Record::<V4> { stamp, seen: Second::default(), key: [0; 6] });
    }
}

fn digests_mut(partitions: &mut Partitions, partition: Partition) -> impl Iterator<Item = &mut Digest> {
    map_stores!(partitions, |store| store.digest_mut(partition)).into_iter().flatten()
}

/// The digests of the scanned records, by layout.
#[derive(Default)]
struct Recomputed([Digest; Layout::ALL.len()]);

impl Reader for Recomputed {}

impl Visitor for Recomputed {
    fn visit<F: AddressFamily>(&mut self, ScannedSwarm { hash, completed, records, .. }: ScannedSwarm<'_, F>) {
        let digest = &mut self.0[F::LAYOUT as usize];
        for record in records {
            digest.insert(hash, record);
        }
        digest.update_completed::<F>(hash, 0, completed.unwrap_or(0));
    }
}
