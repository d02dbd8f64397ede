//! Tests of storage, compaction and convergence, on a table of integers.

mod damage;
mod links;
mod withdrawals;

use std::cell::Cell;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use proptest::prelude::*;
use serde_bytes::ByteBuf;
use tidings_cluster::link::{LinkError, Services, testing};
use tidings_common::volume::Memory;
use tidings_common::volume::{File, Lock};

use super::change::{MAX_AUDIT_BYTES, Version, VersionVector, decode, encode};
use super::sync::MetadataReply;
use super::sync::transfer::{Remote, SyncError, serve, sync_table};
use super::table::{HISTORY_LEN, Scope, WriteSummary};
use super::testing::{START, WallClock, audit};
use super::*;
use crate::workers::WorkerRegistry;

const MONTH_MILLIS: u64 = 30 * 24 * 3600 * 1000;

struct Numbers;

impl Schema for Numbers {
    const NAME: &'static str = "numbers";
    const MAX_ROWS: usize = 10_000;

    type Key = u32;
    type Value = u32;
    type Index = RowMap<u32, u32>;

    fn is_valid(key: &u32, _: &u32) -> bool {
        *key != u32::MAX
    }
}

/// A disk that counts I/O and whose `fsync` can fail, in which case the data is still written.
#[derive(Clone, Debug, Default)]
struct Disk {
    memory: Arc<Memory>,
    is_failing: Arc<AtomicBool>,
    bytes_written: Arc<AtomicUsize>,
}

struct DiskFile(Box<dyn File>, Disk);

impl Volume for Disk {
    fn lock(&self, directory: &str) -> io::Result<Lock> {
        self.memory.lock(directory)
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.memory.list(directory)
    }

    fn file(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(DiskFile(self.memory.file(name)?, self.clone())))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.memory.remove(name)
    }
}

impl File for DiskFile {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.1.bytes_written.fetch_add(bytes.len(), Relaxed);
        self.0.write_at(offset, bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        if self.1.is_failing.load(Relaxed) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

struct TestNode {
    metadata: Arc<Metadata>,
    table: Arc<Table<Numbers>>,
    disk: Disk,
    clock: Arc<WallClock>,
}

fn cluster<const N: usize>() -> [TestNode; N] {
    let clock = WallClock::at(START);
    std::array::from_fn(|index| TestNode::open(Disk::default(), clock.clone(), index as u64))
}

fn rows(keys: impl IntoIterator<Item = u32>) -> Vec<(u32, u32)> {
    keys.into_iter().map(|key| (key, 0)).collect()
}

impl TestNode {
    fn open(disk: Disk, clock: Arc<WallClock>, writer: u64) -> Self {
        let mut metadata = Metadata::on_volume(Arc::new(disk.clone()), clock.clone(), writer);
        let table = metadata.open_table(|_| {}).unwrap();
        Self { metadata: Arc::new(metadata), table, disk, clock }
    }

    /// Reopens the database and asserts that nothing has changed.
    fn restart(self) -> Self {
        let state = |node: &Self| (node.rows(), node.metadata.digest(), node.history(), node.change_count());
        self.metadata.reclaim().unwrap();
        let before = state(&self);
        let node = self.reopen();
        assert_eq!(state(&node), before, "state differs after a restart");
        node
    }

    fn reopen(self) -> Self {
        Self::open(self.disk, self.clock, self.metadata.shared.writer + 100)
    }

    /// Returns the number of changed rows and the number of live rows.
    fn write(&self, mutation: Mutation<Numbers>) -> (usize, usize) {
        self.clock.advance(1);
        let summary = self.table.write(mutation, audit()).unwrap();
        (summary.changed, summary.rows)
    }

    fn put(&self, keys: impl IntoIterator<Item = u32>) -> (usize, usize) {
        self.write(Mutation::Put(rows(keys)))
    }

    fn rows(&self) -> Vec<(u32, u32)> {
        self.table.snapshot().index().page(None, usize::MAX)
    }

    fn history(&self) -> Vec<ChangeHeader> {
        self.table.snapshot().history().cloned().collect()
    }

    fn change_count(&self) -> usize {
        self.table.snapshot().change_count()
    }

    /// Syncs over a link that breaks after `requests` requests. Returns the number of bytes received.
    fn try_sync(&self, source: &Self, requests: usize) -> Result<usize, SyncError> {
        let link = FakeLink { source: &source.metadata, requests_left: requests.into(), bytes: 0.into() };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(sync_table(Numbers::NAME, &self.metadata.tables[Numbers::NAME], &link))?;
        Ok(link.bytes.get())
    }

    fn sync(&self, source: &Self) -> usize {
        self.try_sync(source, usize::MAX).unwrap()
    }
}

struct FakeLink<'a> {
    source: &'a Metadata,
    requests_left: Cell<usize>,
    bytes: Cell<usize>,
}

impl Remote for FakeLink<'_> {
    async fn request(&self, request: MetadataRequest) -> Result<MetadataReply, SyncError> {
        self.requests_left.set(self.requests_left.get().checked_sub(1).ok_or(LinkError::Broken)?);
        let reply = encode(&serve(self.source, &decode(&encode(&request)?)?)?)?;
        self.bytes.set(self.bytes.get() + reply.len());
        Ok(decode(&reply)?)
    }
}

fn remote_put(stamp: u64, puts: Vec<(u32, u32)>) -> Change<Numbers> {
    let version = Version { stamp, writer: 99 };
    let header =
        ChangeHeader { version, kind: ChangeKind::Put, audit: audit(), rows: puts.len(), named: Vec::new(), time: 0 };
    Change { header, puts, deletes: Vec::new() }
}

fn merge(node: &TestNode, changes: impl IntoIterator<Item = Change<Numbers>>) -> Result<(), MetadataError> {
    let mut encoded = Vec::new();
    let mut seen = VersionVector::default();
    for change in changes {
        seen.advance(change.header.version.writer, change.header.version.stamp);
        encoded.push(ByteBuf::from(change.encode().unwrap()));
    }
    node.table.merge(&encoded, &seen, &seen, Scope::New)
}

#[test]
fn frozen_digest() {
    let [node] = cluster();
    let deletion = Change { deletes: vec![1], ..remote_put(START * 1000 + 1, Vec::new()) };
    merge(&node, [remote_put(START * 1000, vec![(1, 10), (2, 20)]), deletion]).unwrap();
    let (_, checksum) = node.table.state();
    let text = format!("checksum {checksum:016x}, digest {:016x}\n", node.table.digest());
    testing::rpc_format().assert_unchanged("table-digest.txt", text);
}

#[test]
fn writes_are_counted_audited_and_durable() {
    let [node] = cluster();
    assert_eq!(node.table.dry_run(Mutation::Put(rows([1, 2]))).unwrap(), WriteSummary { changed: 2, rows: 2 });
    assert_eq!(node.put([1, 2, 1]), (2, 2));
    assert_eq!(node.put([2, 3]), (1, 3));
    let digest = node.metadata.digest();
    assert_eq!((node.put([2, 3]), node.metadata.digest()), ((0, 3), digest), "a no-op is not stored");
    assert_eq!(node.write(Mutation::Delete(vec![1, 9])), (1, 2));

    let node = node.restart();
    assert_eq!(node.rows(), rows([2, 3]));
    let history: Vec<_> = node.history().iter().map(|header| (header.kind, header.rows)).collect();
    assert_eq!(history, [(ChangeKind::Delete, 1), (ChangeKind::Put, 1), (ChangeKind::Put, 2)]);
    assert_eq!(node.history()[0].audit, audit());
}

#[test]
fn directory_is_private_and_locked() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Metadata::new(Some(dir.path()), WallClock::at(START), 1).open_table::<Numbers>(|_| {});
    let first = open().unwrap();
    assert_eq!(dir.path().join(TABLES_DIR).metadata().unwrap().permissions().mode() & 0o777, 0o700);
    assert!(matches!(open(), Err(MetadataError::InUse { .. })));
    drop(first);
    assert!(open().is_ok());
}

#[test]
fn replace_discards_older_changes_everywhere() {
    let [a, b] = cluster();
    a.put([1, 2, 3]);
    b.put([9]);
    assert_eq!(a.write(Mutation::Replace(rows([2, 4]))), (3, 2));
    a.sync(&b);
    b.sync(&a);
    for node in [a, b] {
        assert_eq!((node.rows(), node.change_count()), (rows([2, 4]), 1));
    }
}

#[test]
fn multipart_replace_never_hides_retained_rows() {
    let [source, follower, absent] = cluster();
    let part = |keys: [u32; 2], token, is_last| {
        let result = source.table.replace_part(rows(keys), token, is_last, audit());
        follower.sync(&source);
        assert!(follower.rows().contains(&(2, 0)));
        result
    };
    source.put([1, 2]);
    absent.sync(&source);
    let (_, interrupted) = part([4, 5], None, false).unwrap();
    let (summary, token) = part([4, 6], None, false).unwrap();
    assert_eq!(summary, WriteSummary { changed: 1, rows: 5 });
    for _ in 0..3 {
        part([4, 6], Some(token), false).unwrap();
    }
    let (summary, _) = part([2, 7], Some(token), true).unwrap();
    assert_eq!(summary, WriteSummary { changed: 3, rows: 4 }, "7 is added, 1 and 5 are removed");
    assert!(matches!(part([2, 7], Some(interrupted), true), Err(MetadataError::ReplacementSuperseded)));

    absent.try_sync(&source, 1).unwrap_err();
    assert_eq!(absent.rows(), rows([1, 2, 4, 6]));
    absent.sync(&source);
    for node in [&source, &follower, &absent] {
        assert_eq!((node.rows(), node.change_count()), (rows([2, 4, 6, 7]), 5));
    }
}

#[test]
fn recovers_from_a_full_disk() {
    let [node] = cluster();
    node.put([1, 2]);
    node.disk.is_failing.store(true, Relaxed);
    for _ in 0..2 {
        assert!(matches!(node.table.write(Mutation::Replace(rows([3])), audit()), Err(MetadataError::Storage(_))));
        assert_eq!(node.rows(), rows([1, 2]));
    }
    node.disk.is_failing.store(false, Relaxed);
    node.write(Mutation::Replace(rows([4])));
    node.put([5]);
    assert_eq!(node.restart().rows(), rows([4, 5]));
}

#[test]
fn wrong_clock_delays_no_change() {
    let [node] = cluster();
    let ahead = TestNode::open(Disk::default(), WallClock::at(START + MONTH_MILLIS), 99);
    ahead.put([1, 2]);
    let corrected = TestNode::open(ahead.disk.clone(), WallClock::at(START), 100);
    corrected.put([3]);
    node.sync(&corrected);
    assert_eq!(node.rows(), rows([1, 2, 3]));

    node.write(Mutation::Delete(vec![1]));
    corrected.sync(&node);
    assert_eq!(corrected.rows(), rows([2, 3]), "a later write wins, although its clock is a month behind");
    let time = corrected.table.snapshot().history().next().unwrap().wall_millis();
    assert!(time < START + MONTH_MILLIS, "the history shows the writer's clock");
}

#[test]
fn rejects_malformed_remote_changes() {
    let [node] = cluster();
    for puts in [rows([2, 1]), rows([1, 1]), rows([u32::MAX])] {
        assert!(matches!(merge(&node, [remote_put(1, puts)]), Err(MetadataError::Malformed)));
    }
    assert!(matches!(Change::<Numbers>::decode(b"?"), Err(MetadataError::Malformed)));
    let mut verbose = remote_put(1, rows([1]));
    verbose.header.audit.author = "a".repeat(MAX_AUDIT_BYTES);
    for change in [verbose, remote_put(1, rows(0..=MAX_CHANGE_ROWS as u32))] {
        assert!(matches!(merge(&node, [change]), Err(MetadataError::ChangeTooLarge)));
    }
    assert_eq!(node.change_count(), 0);
}

#[test]
fn bounds_local_and_remote_growth() {
    let [node] = cluster();
    let max = Numbers::MAX_ROWS as u32;
    node.put(0..max);
    assert!(matches!(node.table.write(Mutation::Put(rows([max])), audit()), Err(MetadataError::TableFull { .. })));
    merge(&node, [remote_put(1, rows(max..=2 * max))]).expect("concurrent writes may exceed the limit");
    assert!(matches!(merge(&node, [remote_put(2, rows([3 * max]))]), Err(MetadataError::TableFull { .. })));
    assert_eq!(node.write(Mutation::Delete(vec![0])), (1, 2 * Numbers::MAX_ROWS));
}

#[test]
fn cost_is_independent_of_table_size() {
    let [small, large] = [10, 9000].map(|size| {
        let [a, b] = cluster();
        a.put(2..size);
        a.put([0]);
        b.sync(&a);
        a.disk.bytes_written.store(0, Relaxed);
        a.put([1]);
        (a.disk.bytes_written.load(Relaxed), b.sync(&a))
    });
    assert!(large.0 <= small.0 + 8192, "bytes written: {} and {}", small.0, large.0);
    assert_eq!(large.1, small.1, "bytes transferred");
}

#[test]
fn deletion_reaches_a_node_that_was_away_for_a_month() {
    let [current, stale, fresh] = cluster();
    current.put(1..=8);
    stale.sync(&current);
    current.write(Mutation::Delete(vec![1, 5, 8]));
    stale.put([9]);
    current.clock.advance(MONTH_MILLIS);
    current.table.compact().unwrap();
    let log = current.table.read_changes(&VersionVector::default(), None).unwrap().changes;
    assert_eq!(log.iter().map(|bytes| Change::<Numbers>::decode(bytes).unwrap().len()).collect::<Vec<_>>(), [5, 3]);

    let expected = rows([2, 3, 4, 6, 7, 9]);
    let current = current.restart();
    fresh.sync(&stale);
    current.sync(&stale);
    assert_eq!(current.rows(), expected);
    stale.sync(&current);
    fresh.sync(&stale);
    for node in [stale, fresh].map(TestNode::restart) {
        assert_eq!((node.rows(), node.metadata.digest()), (expected.clone(), current.metadata.digest()));
    }
}

#[test]
fn tombstone_outlives_an_interrupted_pull() {
    let [source, node] = cluster();
    for key in 1..=4 {
        source.put([key]);
    }
    node.try_sync(&source, 1).unwrap_err();
    assert_eq!(node.write(Mutation::Delete(vec![1])), (1, 2));
    node.clock.advance(MONTH_MILLIS);
    node.table.compact().unwrap();
    node.sync(&source);
    assert_eq!(node.restart().rows(), rows([2, 3, 4]));
}

#[test]
fn full_copy_restores_a_compacted_change() {
    let [compacted, behind, node] = cluster();
    for key in 1..=3 {
        compacted.put([key]);
    }
    behind.sync(&compacted);
    compacted.write(Mutation::Put(vec![(1, 7)]));
    compacted.table.compact().unwrap();
    node.try_sync(&compacted, 1).unwrap_err();
    assert_eq!(node.rows(), rows([2, 3]));
    node.sync(&behind);
    assert_eq!(node.restart().rows(), rows([1, 2, 3]));
}

/// Applies single-row changes to ten keys, in rounds of 2,000, while the compaction worker runs.
async fn churn(rounds: u32) {
    let [node] = cluster();
    let worker = tokio::spawn(node.metadata.clone().run_compaction());
    for round in 0..rounds {
        let numbers = round * 2000..(round + 1) * 2000;
        merge(&node, numbers.map(|number| remote_put(u64::from(number) + 1, vec![(number % 10, number)]))).unwrap();
        tokio::time::sleep(COMPACTION_CHECK_INTERVAL * 2).await;
        assert_eq!(node.change_count(), HISTORY_LEN);
    }
    worker.abort();
    worker.await.unwrap_err();
    assert_eq!(node.write(Mutation::Delete(vec![0])), (1, 9));
    assert_eq!(node.restart().rows(), (1..10).map(|key| (key, rounds * 2000 - 10 + key)).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn compacts_automatically_and_keeps_history() {
    churn(1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn log_stays_small_over_70_000_changes() {
    churn(35).await;
}

#[tokio::test]
async fn changes_propagate_over_links() {
    let nodes = cluster::<2>();
    let workers = WorkerRegistry::default().group();
    let mut links = Vec::new();
    for (node, id) in nodes.iter().zip(["a", "b"]) {
        let services = Arc::new(Services::new(|_| true));
        let started = testing::start(testing::config(id), services.clone()).await;
        services.register(MetadataService::start(node.metadata.clone(), &started, &workers));
        links.push(started);
    }
    nodes[0].put([1]);
    testing::connect(&links[0], &[("b", &links[1])]).await;
    testing::connect(&links[1], &[("a", &links[0])]).await;
    nodes[1].put([2]);
    testing::until("both nodes have both rows", || nodes.iter().all(|node| node.rows() == rows([1, 2]))).await;
}

#[derive(Clone, Debug)]
enum Step {
    Put(Vec<u32>),
    Delete(Vec<u32>),
    Replace(Vec<u32>),
    ReplacePart { keys: Vec<u32>, is_last: bool },
    Sync { offset: usize, requests: usize },
    Compact,
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let keys = || prop::collection::vec(0u32..8, 0..5);
    let step = prop_oneof![
        12 => keys().prop_map(Step::Put),
        8 => keys().prop_map(Step::Delete),
        1 => keys().prop_map(Step::Replace),
        2 => (keys(), prop::bool::weighted(0.3)).prop_map(|(keys, is_last)| Step::ReplacePart { keys, is_last }),
        12 => (1usize..3, prop_oneof![1usize..3, Just(99)])
            .prop_map(|(offset, requests)| Step::Sync { offset, requests }),
        6 => Just(Step::Compact),
        1 => Just(Step::Restart),
    ];
    prop::collection::vec((0usize..3, step), 1..50)
}

/// The result of a random run. Each put has the number of its step as its value, so rows are unique.
#[derive(Default)]
struct RunResult {
    converged: Vec<(u32, u32)>,
    /// The result of applying all changes in time order.
    last_writer_wins: BTreeMap<u32, u32>,
}

/// Runs steps on three nodes, heals the network, and asserts that the nodes converge.
fn run(steps: Vec<(usize, Step)>, millis_per_step: u64) -> RunResult {
    let mut nodes = Vec::from(cluster::<3>());
    let mut result = RunResult::default();
    let mut replacements: [Option<(u64, u32)>; 3] = [None; 3];
    for ((index, step), number) in steps.into_iter().zip(0u32..) {
        let node = &nodes[index];
        let model = &mut result.last_writer_wins;
        node.clock.advance(millis_per_step);
        let numbered = |keys: &[u32]| keys.iter().map(|key| (*key, number)).collect::<Vec<_>>();
        match step {
            Step::Put(keys) => {
                node.write(Mutation::Put(numbered(&keys)));
                model.extend(numbered(&keys));
            }
            Step::Delete(keys) => {
                for row in node.rows().into_iter().filter(|(key, _)| keys.contains(key)) {
                    model.remove(&row.0);
                }
                node.write(Mutation::Delete(keys));
            }
            Step::Replace(keys) => {
                let digest = node.metadata.digest();
                node.write(Mutation::Replace(numbered(&keys)));
                if node.metadata.digest() != digest {
                    *model = numbered(&keys).into_iter().collect();
                }
            }
            Step::ReplacePart { keys, is_last } => {
                let (token, first) = replacements[index].take().unzip();
                let first = first.unwrap_or(number);
                if let Ok((_, token)) = node.table.replace_part(numbered(&keys), token, is_last, audit()) {
                    model.extend(numbered(&keys));
                    model.retain(|_, written| !is_last || *written >= first);
                    replacements[index] = (!is_last).then_some((token, first));
                }
            }
            Step::Sync { offset, requests } => {
                let synced = node.try_sync(&nodes[(index + offset) % 3], requests);
                assert!(matches!(synced, Ok(_) | Err(SyncError::Link(_))), "{synced:?}");
            }
            Step::Compact => node.table.compact().unwrap(),
            Step::Restart => {
                let node = nodes.remove(index).restart();
                nodes.insert(index, node);
            }
        }
    }
    let nodes: Vec<_> = nodes.into_iter().map(TestNode::restart).collect();
    for index in 0..9 {
        nodes[(index + 1) % 3].sync(&nodes[index % 3]);
    }
    result.converged = nodes[0].rows();
    for node in &nodes {
        assert_eq!((&node.rows(), node.metadata.digest()), (&result.converged, nodes[0].metadata.digest()));
        assert_eq!(node.table.snapshot().row_count(), result.converged.len());
    }
    result
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..crate::proptest_config() })]

    #[test]
    fn converges_to_the_last_writer(steps in steps(), millis in prop_oneof![Just(1), Just(MONTH_MILLIS)]) {
        let result = run(steps, millis);
        prop_assert_eq!(result.converged, Vec::from_iter(result.last_writer_wins));
    }
}

proptest! {
    #![proptest_config(crate::proptest_config())]

    #[test]
    fn corrupted_changes_do_not_panic(position: prop::sample::Index, byte: u8) {
        let mut bytes = remote_put(1, rows([1, 2])).encode().unwrap();
        *position.get_mut(&mut bytes) = byte;
        let _ = Change::<Numbers>::decode(&bytes);
    }
}
