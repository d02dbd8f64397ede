//! Freezes what the copies of a partition must encode and compute alike.

use tidings_cluster::link::testing::rpc_format;
use tidings_cluster::rpc::Window;
use tidings_protocol::private::UserClient;
use tidings_protocol::{Family, PeerAddr};
use tidings_swarm::{
    AddressFamily, Digest, EPOCH_MILLIS, HlcTime, KeyedHash, Layout, PartitionCount, Record, Role, Second, Stamp,
};

use super::anti_entropy::scan::bucket;
use super::record_codec::{RecordBatch, swarms};
use super::testing::{WALL, info_hash, peer};
use super::with_layout;

const COMPLETED: u32 = 300;
const AGE: u16 = 258;

fn now() -> Second {
    Second::new(1000)
}

/// Returns a record for each role and flag.
fn records<F: AddressFamily>() -> Vec<Record<F>> {
    let time = HlcTime::from_millis(WALL).next();
    let stamps = [
        Stamp::new(time, Role::Leecher, false),
        Stamp::new(time, Role::PartialSeed, false),
        Stamp::new(time, Role::Stopped, false),
        Stamp::new(time, Role::Seeder, true),
        Stamp::new(time, Role::Seeder, false).with_region_local(true),
    ];
    let client = UserClient::from_bytes([1, 2, 3, 4, 5, 6, 7, 8]);
    let key = |peer: PeerAddr| F::key(peer).or_else(|| F::key_of(peer, Some(client))).unwrap();
    let record =
        |(stamp, number)| Record { stamp, seen: now().minus(AGE), key: key(peer(F::FAMILY == Family::V6, number)) };
    stamps.into_iter().zip(0xc000_0201..).map(record).collect()
}

#[test]
fn record_batches() {
    let mut batch = RecordBatch::default();
    for layout in Layout::ALL {
        with_layout!(layout, F => batch.push(&info_hash(1), COMPLETED, &records::<F>(), now()));
    }
    rpc_format().assert_unchanged("records.bin", batch.bytes());
    for sample in rpc_format().samples("records.bin") {
        let entries: Vec<_> = swarms(&sample.bytes).map(Result::unwrap).collect();
        assert_eq!(entries, swarms(batch.bytes()).map(Result::unwrap).collect::<Vec<_>>());
    }
}

#[test]
fn partitions_and_buckets() {
    let hasher = KeyedHash::new(&[1; 16]);
    let mut text = String::new();
    for info_hash in (0..8).map(info_hash) {
        let hash = hasher.info_hash(&info_hash);
        let partition = PartitionCount::new(256).partition(hash);
        text += &format!("{info_hash}: hash {hash:016x}, partition {partition}, bucket {}\n", bucket(hash));
    }
    rpc_format().assert_unchanged("partitions.txt", text);
}

fn checksums<F: AddressFamily>() -> String {
    let swarm = 0x0123_4567_89ab_cdef;
    let mut digest = Digest::default();
    for record in records::<F>() {
        digest.insert(swarm, &record);
    }
    digest.update_completed::<F>(swarm, 0, COMPLETED);
    let all = digest.records(WALL..WALL + 1, false);
    let shareable = digest.records(WALL..WALL + 1, true);
    format!("all {all:x?}, shareable {shareable:x?}, completed {:x?}\n", digest.completed())
}

#[test]
fn digests() {
    let window: [u64; 2] = Window { from: 10, to: 15 }.into();
    let mut text = format!("epoch {EPOCH_MILLIS} ms, window from 10 to 15 {window:?}\n");
    for layout in Layout::ALL {
        text += &with_layout!(layout, F => checksums::<F>());
    }
    rpc_format().assert_unchanged("digests.txt", text);
}
