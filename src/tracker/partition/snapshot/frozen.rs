//! The released snapshot files.

use std::io::Cursor;

use tidings_common::format::VERSION;
use tidings_common::frozen::Format;
use tidings_protocol::private::UserClient;
use tidings_protocol::{InfoHash, PeerAddr};
use tidings_swarm::{AddressFamily, HlcTime, Layout, Record, Role, Second, Stamp, UserV4, UserV6, V4, V6};

use super::SnapshotKey;
use super::format::{AppendPosition, DataFrame, FrameReader};
use crate::partition::record_codec::RecordBatch;

const WALL: u64 = 1_800_000_000_000;

/// Appends a swarm with a peer in each role.
fn push<F: AddressFamily>(batch: &mut RecordBatch, ip: &str) {
    let client = F::LAYOUT.has_user().then_some(UserClient { user: 7, client: 0x0102_0304 });
    let record = |role| {
        let stamp = Stamp::new(HlcTime::from_millis(WALL), role, role == Role::Seeder);
        let (port, stamp) = match role {
            Role::Leecher => (6881, stamp.with_region_local(true)),
            Role::PartialSeed => (6882, stamp),
            Role::Seeder => (6883, stamp),
            Role::Stopped => (6884, stamp),
        };
        let key = F::key_of(PeerAddr::new(ip.parse().unwrap(), port), client).unwrap();
        Record::<F> { stamp, seen: Second::new(700), key }
    };
    let records = [Role::Leecher, Role::PartialSeed, Role::Seeder, Role::Stopped].map(record);
    batch.push(&InfoHash([0xab; 20]), 200, &records, Second::new(1_000));
}

/// Returns a frame of the base and one of the log.
fn frames() -> [DataFrame; 2] {
    let mut batch = RecordBatch::default();
    for layout in Layout::ALL {
        match layout {
            Layout::V4 => push::<V4>(&mut batch, "192.0.2.1"),
            Layout::V6 => push::<V6>(&mut batch, "2001:db8::1"),
            Layout::UserV4 => push::<UserV4>(&mut batch, "192.0.2.2"),
            Layout::UserV6 => push::<UserV6>(&mut batch, "2001:db8::2"),
        }
    }
    [WALL + 1, WALL + 3].map(|wall| DataFrame { wall, batch: batch.bytes().to_vec() })
}

fn write(key: Option<&SnapshotKey>) -> Vec<u8> {
    let [base, log] = frames();
    let mut file = Vec::new();
    let mut position = AppendPosition::create(&mut file, WALL, 0x0123_4567_89ab_cdef, key).unwrap();
    position.append(&mut file, base.wall, &base.batch).unwrap();
    position.end_base(&mut file, WALL + 2).unwrap();
    position.append(&mut file, log.wall, &log.batch).unwrap();
    file
}

#[test]
fn snapshots_are_written_and_read_as_released() {
    let format = Format::new("snapshot", VERSION);
    let key = SnapshotKey([7; 32]);
    format.assert_unchanged("plain.snap", write(None));
    // Its nonces are random.
    let encrypted = format.current("encrypted.snap", || write(Some(&key)));
    assert_eq!(encrypted.len(), write(Some(&key)).len());
    for sample in [format.samples("plain.snap"), format.samples("encrypted.snap")].concat() {
        let mut reader = FrameReader::open(Cursor::new(sample.bytes), Some(&key)).unwrap();
        assert_eq!(std::iter::from_fn(|| reader.read().unwrap()).collect::<Vec<_>>(), frames());
    }
}
