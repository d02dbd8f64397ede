//! Tests of the counts on nodes that exchange their tables by hand, and of their stored form.

use std::path::Path;

use proptest::prelude::*;
use tidings_common::format;
use tidings_common::frozen::{Format, Tree};
use tidings_config::Settings;
use tidings_protocol::Torrent;

use tidings_swarm::Listing;

use super::*;
use crate::access::{Emergency, FileLists};
use crate::metadata::testing::{START, WallClock, audit};
use crate::metadata::{TableCursor, TablePart, TableRestore};
use crate::tables::Tables;

const V1: InfoHash = InfoHash([1; 20]);
const V2: InfoHash = InfoHash([2; 20]);
const HOUR: u64 = 3_600_000;

struct Node(Tables);

impl Node {
    fn open(id: u64, clock: &Arc<WallClock>, dir: Option<&Path>) -> Self {
        let settings = Settings::default();
        let access = Arc::new(Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings))));
        Self(Tables::open(dir, &access, &(clock.clone() as _), id).unwrap())
    }

    fn add(&self, hash: InfoHash, clients: impl IntoIterator<Item = u32>) {
        for client in clients {
            self.0.downloads.counter.add(hash, client);
        }
        self.0.downloads.write().unwrap();
    }

    fn settle(&self, contact: Contact) {
        self.0.downloads.set_contact(contact);
        self.0.downloads.settle().unwrap();
    }

    fn backup(&self) -> Vec<TablePart> {
        let read = |cursor: &TableCursor| self.0.metadata.backup_part(cursor).unwrap();
        std::iter::successors(Some(read(&TableCursor::default())), |part| part.next.as_ref().map(read)).collect()
    }

    fn restore(&self, backup: &[TablePart]) {
        let mut restore = TableRestore::default();
        for part in backup {
            restore.add(&self.0.metadata, part).unwrap();
        }
        self.0.downloads.write().unwrap();
    }

    fn pair(&self) {
        let link = format!("magnet:?xt=urn:btih:{V1}&xt=urn:btmh:1220{V2}{}&dn=a+b.iso&xl=7", "00".repeat(12));
        self.0.describe(&[Torrent::parse(&link).unwrap()], &audit()).unwrap();
    }

    fn count(&self) -> u32 {
        self.0.downloads.counter.get(&V1).unwrap_or(0)
    }

    fn hashes(&self) -> usize {
        self.0.downloads.counter.totals.read().clients.len()
    }
}

fn nodes<const N: usize>() -> (Arc<WallClock>, [Node; N]) {
    let clock = WallClock::at(START);
    let nodes = std::array::from_fn(|id| Node::open(id as u64, &clock, None));
    (clock, nodes)
}

fn heal(nodes: &[&Node]) {
    for (to, from) in (0..3).flat_map(|_| nodes.iter().cartesian_product(nodes)) {
        to.restore(&from.backup());
    }
    assert!(nodes.iter().map(|node| node.0.metadata.digest()).all_equal());
}

#[test]
fn downloads_add_up_after_a_long_cut_and_their_hashes_then_go() {
    let (clock, [eu, us]) = nodes();
    eu.add(V1, [1, 2, 3]);
    clock.advance(HOUR / 2);
    us.add(V1, [3, 4]);
    let backup = us.backup();
    clock.advance(29 * DAY_MILLIS);
    eu.settle(Contact::Partial);
    us.settle(Contact::Partial);
    heal(&[&eu, &us]);
    eu.settle(Contact::Complete);
    heal(&[&eu, &us]);
    eu.restore(&backup);
    assert_eq!([&eu, &us].map(|node| (node.count(), node.hashes())), [(4, 0); 2]);
    assert_eq!(*eu.0.downloads.days(V1), [(day_of(START), 4)]);
    assert_eq!(eu.0.downloads.table.snapshot().row_count(), 1);
}

#[test]
fn hashes_and_days_are_bounded() {
    let (clock, [node]) = nodes();
    for client in 1..=3 * MAX_HASHES as u32 {
        node.add(V1, [client]);
        node.settle(Contact::Partial);
        clock.advance(1000);
        assert!(node.hashes() <= MAX_HASHES);
    }
    clock.advance(31 * DAY_MILLIS);
    node.settle(Contact::Partial);
    assert_eq!((node.count(), node.hashes(), node.0.downloads.days(V1).len()), (300, 0, 1));
    clock.advance(370 * DAY_MILLIS);
    node.settle(Contact::Partial);
    assert_eq!((node.count(), node.0.downloads.days(V1).len()), (300, 0));
}

#[test]
fn count_does_not_fall_after_a_cut_beyond_the_bound() {
    let (clock, [eu, us]) = nodes();
    eu.add(V1, [1]);
    us.add(V1, [1, 2, 3]);
    clock.advance(31 * DAY_MILLIS);
    eu.settle(Contact::Partial);
    heal(&[&eu, &us]);
    assert_eq!([eu.count(), us.count()], [3; 2]);
}

#[test]
fn hybrid_counts_once_whenever_its_pair_becomes_known() {
    let (clock, [node]) = nodes();
    node.0.downloads.counter.adopt(V1, 10);
    node.0.downloads.counter.adopt(V2, 8);
    node.add(V1, [1]);
    node.add(V2, [1, 2]);
    node.pair();
    node.add(V2, [3]);
    node.add(V1, [3]);
    for _ in 0..2 {
        assert_eq!(
            (node.count(), node.0.downloads.counter.get(&V2), node.0.downloads.counter.sum()),
            (13, Some(13), 13)
        );
        clock.advance(2 * HOUR);
        node.settle(Contact::Complete);
    }
    assert_eq!(node.hashes(), 0);
}

#[test]
fn set_count_outlasts_older_counts_and_takes_later_downloads() {
    let (clock, [eu, us]) = nodes();
    eu.0.downloads.counter.adopt(V1, 10);
    eu.add(V1, [1]);
    heal(&[&eu, &us]);
    clock.advance(2 * HOUR);
    us.settle(Contact::Complete);
    eu.0.downloads.set(&[(V1, 3)], &audit()).unwrap();
    eu.add(V1, [2]);
    us.0.downloads.counter.adopt(V1, 12);
    clock.advance(2 * HOUR);
    eu.settle(Contact::Complete);
    heal(&[&eu, &us]);
    us.0.downloads.counter.adopt(V1, 12);
    assert_eq!([eu.count(), us.count()], [4; 2]);
}

#[test]
fn hybrid_keeps_the_greater_of_two_counts_that_were_set() {
    let (clock, [node]) = nodes();
    node.0.downloads.set(&[(V1, 100)], &audit()).unwrap();
    clock.advance(1000);
    node.0.downloads.set(&[(V2, 30)], &audit()).unwrap();
    node.pair();
    assert_eq!(node.count(), 100);
    node.0.downloads.set(&[(V1, 40), (V2, 30)], &audit()).unwrap();
    assert_eq!(node.count(), 40);
}

#[test]
fn download_that_has_waited_for_the_disk_is_not_counted_again() {
    let (clock, [eu, us]) = nodes();
    eu.add(V1, [1]);
    us.0.downloads.counter.add(V1, 1);
    clock.advance(2 * HOUR);
    eu.settle(Contact::Complete);
    us.restore(&eu.backup());
    assert_eq!([eu.count(), us.count()], [1; 2]);
}

#[test]
fn file_decides_between_two_pairs_with_one_hash() {
    let (_, [eu, us]) = nodes();
    let file =
        Torrent { is_private: Some(false), hybrid_info_hash: Some(V2), ..Torrent::parse(&"03".repeat(20)).unwrap() };
    eu.pair();
    us.0.describe(std::slice::from_ref(&file), &audit()).unwrap();
    heal(&[&eu, &us]);
    for node in [eu, us] {
        assert_eq!(node.0.downloads.counter.access.lists().hybrids().main(V2), file.info_hash);
    }
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn counts_are_exact_in_any_order_of_reports_and_exchanges(
        steps in prop::collection::vec((0..6u8, 0..3usize, 0..3usize, 0..HOUR / 2), 1..25),
    ) {
        let (clock, nodes) = nodes::<3>();
        let mut backup = nodes[0].backup();
        let mut downloads = 0;
        for (step, at, other, time) in steps {
            let before = nodes.each_ref().map(Node::count);
            match step {
                0 | 1 => {
                    downloads += 1;
                    nodes[at].add(V1, [downloads]);
                    clock.advance(time);
                    nodes[other].add(V1, [downloads]);
                }
                2 => nodes[at].restore(&nodes[other].backup()),
                3 => nodes[at].restore(&std::mem::replace(&mut backup, nodes[other].backup())),
                4 => clock.advance(4 * time),
                _ => {
                    for source in &nodes {
                        nodes[at].restore(&source.backup());
                    }
                    nodes[at].settle(Contact::Complete);
                }
            }
            prop_assert!(nodes.iter().zip(before).all(|(node, before)| (before..=downloads).contains(&node.count())));
        }
        heal(&nodes.each_ref());
        for node in nodes {
            prop_assert_eq!(node.count(), downloads);
            prop_assert_eq!(node.0.downloads.days(V1).iter().map(|(_, count)| count).sum::<u32>(), downloads);
        }
    }
}

#[test]
fn counts_and_details_are_read_as_released() {
    assert_eq!(tidings_protocol::client_hash(b"-TR4060-0123456789ab"), 1_085_936_357);
    let clock = WallClock::at(START);
    let dir = tempfile::tempdir().unwrap();
    let written = Node::open(1, &clock, Some(dir.path()));
    written.pair();
    written.0.torrents.add_seeded(&[V1]).unwrap();
    written.add(V1, [1, 2]);
    clock.advance(DAY_MILLIS);
    written.settle(Contact::Complete);
    written.0.downloads.counter.adopt(V1, 5);
    written.0.downloads.set(&[(V1, 40)], &audit()).unwrap();
    written.add(V1, [3]);
    let format = Format::new("tables", format::NEWEST);
    format.assert_tree_unchanged("downloads", dir.path());
    for sample in format.trees("downloads", || Tree::read(dir.path())) {
        let dir = tempfile::tempdir().unwrap();
        sample.write(dir.path());
        let Node(read) = Node::open(2, &clock, Some(dir.path()));
        let details = read.torrents.details(V2).unwrap();
        assert_eq!((details.name.as_deref(), details.size), (Some("a b.iso"), Some(7)));
        assert_eq!(*read.downloads.days(V2), [(day_of(START), 2), (day_of(START) + 1, 1)]);
        assert!(read.downloads.counter.get(&V2) == Some(41) && read.torrents.seeded().contains(&V1));
    }
}
