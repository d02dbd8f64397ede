use std::fs;
use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;

use super::*;
use crate::volume::Directory;

fn open(dir: &Path, uncommitted: Uncommitted) -> (RecordLog, Vec<Vec<u8>>) {
    let mut log = RecordLog::open(Arc::new(Directory(dir.into())), "log", uncommitted).unwrap();
    let mut records = Vec::new();
    log.replay(|_, record| records.push(record.to_vec())).unwrap();
    (log, records)
}

fn records(count: u8, len: usize) -> Vec<Vec<u8>> {
    (1..=count).map(|byte| vec![byte; len]).collect()
}

fn segment(dir: &TempDir, number: u32) -> PathBuf {
    dir.path().join(format!("log/{number:010}.log"))
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Returns a log with the note `note`, to which each record was appended by itself.
fn committed(records: &[Vec<u8>]) -> TempDir {
    let dir = TempDir::new().unwrap();
    let (mut log, _) = open(dir.path(), Uncommitted::Discard);
    for record in records {
        log.append(&[record]).unwrap();
    }
    log.commit(b"note").unwrap();
    dir
}

fn scrub(log: &mut RecordLog) {
    while !log.scrub().unwrap() {}
}

#[test]
fn records_of_any_size_survive_a_restart() {
    let written = [0, 1, 70_000, 3 << 20, 5, (1 << 20) - 30, 7].map(|len| vec![len as u8; len]);
    let dir = committed(&written);
    let (mut log, found) = open(dir.path(), Uncommitted::Discard);
    scrub(&mut log);
    assert!(found == written);
    assert_eq!((log.note(), log.damage()), (&b"note"[..], None));
}

#[test]
fn every_flipped_bit_costs_one_record_and_names_the_file() {
    let written = records(3, 4);
    let dir = committed(&written);
    for bit in 0..3 * 16 * 8 {
        let flip = |bytes: &mut Vec<u8>| bytes[bit / 8] ^= 1 << (bit % 8);
        edit(&segment(&dir, 0), flip);
        let (log, found) = open(dir.path(), Uncommitted::Discard);
        let mut expected = written.clone();
        expected.remove(bit / 8 / 16);
        assert_eq!((found, log.damage()), (expected, Some(segment(&dir, 0))), "bit {bit}");
        edit(&segment(&dir, 0), flip);
    }
}

#[test]
fn truncated_missing_and_misplaced_segments_are_damage() {
    let faults: [fn(&TempDir); 4] = [
        |dir| edit(&segment(dir, 1), |bytes| bytes.truncate(40_012)),
        |dir| edit(&segment(dir, 1), |bytes| bytes[4096..8192].fill(0)),
        |dir| fs::remove_file(segment(dir, 1)).unwrap(),
        |dir| _ = fs::copy(segment(dir, 0), segment(dir, 1)).unwrap(),
    ];
    for (fault, intact) in faults.into_iter().zip([5, 5, 4, 4]) {
        let dir = committed(&records(6, 40_000));
        fault(&dir);
        let (mut log, found) = open(dir.path(), Uncommitted::Discard);
        assert_eq!((found.len(), log.damage()), (intact, Some(segment(&dir, 1))));
        log.remove(&[1], b"").unwrap();
        drop(log);
        let (log, found) = open(dir.path(), Uncommitted::Discard);
        assert_eq!((found.len(), log.damage()), (4, None));
    }
}

#[test]
fn read_and_scrub_find_damage_in_an_open_log() {
    let dir = TempDir::new().unwrap();
    let (mut log, _) = open(dir.path(), Uncommitted::Keep);
    let locations = log.append(&records(2, 4)).unwrap();
    edit(&segment(&dir, 0), |bytes| bytes[13] ^= 1);
    assert_eq!((log.read(locations[1]).unwrap(), log.damage()), (vec![2; 4], None));
    assert!(matches!(log.read(locations[0]), Err(LogError::Damaged { .. })));
    assert_eq!(log.append(&[b"new"]).unwrap()[0].segment, 1, "a damaged file takes no more records");

    log.remove(&[0], b"").unwrap();
    scrub(&mut log);
    assert_eq!(log.damage(), None);
    fs::remove_file(segment(&dir, 1)).unwrap();
    scrub(&mut log);
    assert_eq!(log.damage(), Some(segment(&dir, 1)));
}

#[test]
fn deleted_file_takes_no_records() {
    let dir = TempDir::new().unwrap();
    let (mut log, _) = open(dir.path(), Uncommitted::Keep);
    log.append(&[b"lost"]).unwrap();
    fs::remove_file(segment(&dir, 0)).unwrap();
    log.append(&[b"kept"]).unwrap();
    drop(log);
    assert_eq!(open(dir.path(), Uncommitted::Keep).1, [b"kept"]);
}

#[test]
fn tail_is_kept_or_discarded() {
    for (uncommitted, expected) in [(Uncommitted::Keep, 6), (Uncommitted::Discard, 1)] {
        let dir = committed(&records(1, 40_000));
        let (mut log, _) = open(dir.path(), uncommitted);
        for record in records(5, 40_000) {
            log.append(&[record]).unwrap();
        }
        drop(log);
        let (mut log, found) = open(dir.path(), uncommitted);
        assert_eq!((found.len(), log.damage()), (expected, None));
        log.append(&[b"x"]).unwrap();
        log.commit(b"").unwrap();
        drop(log);
        assert_eq!(open(dir.path(), uncommitted).1.len(), expected + 1);
    }
}

#[test]
fn only_the_last_append_can_be_torn() {
    for (record, intact, is_damage) in [(0, 3, true), (1, 3, true), (2, 2, false), (3, 3, false)] {
        let dir = TempDir::new().unwrap();
        let (mut log, _) = open(dir.path(), Uncommitted::Keep);
        for _ in 0..2 {
            log.append(&records(2, 4)).unwrap();
        }
        drop(log);
        edit(&segment(&dir, 0), |bytes| bytes[record * 16..][..16].fill(0));
        let (log, found) = open(dir.path(), Uncommitted::Keep);
        assert_eq!((found.len(), log.damage().is_some()), (intact, is_damage), "record {record}");
    }
}

#[test]
fn one_manifest_repairs_the_other() {
    let dir = committed(&records(2, 4));
    let damage = |copy| edit(&dir.path().join(format!("log/manifest.{copy}")), |bytes| bytes[10] ^= 1);
    for copy in [0, 1, 0] {
        damage(copy);
        let (log, found) = open(dir.path(), Uncommitted::Discard);
        assert_eq!((found.len(), log.note(), log.damage()), (2, &b"note"[..], None));
    }
    let (mut log, _) = open(dir.path(), Uncommitted::Discard);
    damage(0);
    fs::remove_file(dir.path().join("log/manifest.1")).unwrap();
    scrub(&mut log);
    drop(log);
    assert_eq!(open(dir.path(), Uncommitted::Discard).0.note(), b"note");

    damage(0);
    damage(1);
    let (log, found) = open(dir.path(), Uncommitted::Discard);
    assert_eq!((found.len(), log.note(), log.damage().is_some()), (2, &[][..], true));
}

#[test]
fn log_is_opened_once() {
    let dir = TempDir::new().unwrap();
    let _open = open(dir.path(), Uncommitted::Keep);
    let again = RecordLog::open(Arc::new(Directory(dir.path().into())), "log", Uncommitted::Keep);
    assert!(matches!(again, Err(LogError::InUse { .. })));
}
