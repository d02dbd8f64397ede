//! Tests of concurrent changes, of the peer TTL, and of the stored form.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidings_common::clock::{Now, Uptime};
use tidings_common::frozen::{Format, Schema as Traced, Tree};
use tidings_config::DataDir;
use tidings_protocol::InfoHash;

use super::*;
use crate::access::{Emergency, FileLists, TorrentList};
use crate::metadata::testing::{START, audit};
use crate::metadata::{TableCursor, TableRestore};
use crate::tables::Tables;

#[derive(Default)]
struct Seconds(AtomicU64);

impl Clock for Seconds {
    fn now(&self) -> Now {
        let seconds = self.0.load(Relaxed);
        Now { uptime: Uptime::from_secs(seconds), wall_millis: START + seconds * 1000 }
    }
}

struct Node {
    tables: Tables,
    access: Arc<Access>,
    clock: Arc<Seconds>,
}

impl Node {
    fn new(id: u64, second: u64, dir: Option<&Path>) -> Self {
        let flags = "gossip_listen=127.0.0.1:1 rpc_listen=127.0.0.1:2 secret_file=secret".split(' ');
        let flags: Vec<_> = flags.map(|flag| format!("cluster.{flag}")).chain([format!("node.id=n{id}")]).collect();
        let mut own = tidings_config::load(None, [], &flags).unwrap();
        own.node.data_dir = dir.map_or(DataDir::Off, |dir| DataDir::Named(dir.into()));
        let access = Arc::new(Access::new(FileLists::default(), &own, 7, Arc::new(Emergency::new(&own))));
        let clock = Arc::new(Seconds(second.into()));
        Self { tables: Tables::open(dir, &access, &(clock.clone() as _), id).unwrap(), access, clock }
    }

    fn try_set(&self, changes: &str) -> Result<(), SettingsError> {
        let change = |text: &str| match text.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (text.to_owned(), None),
        };
        self.tables.settings.change(&changes.split(' ').map(change).collect(), audit())
    }

    fn set(&self, changes: &str) {
        self.try_set(changes).unwrap();
    }

    fn pull(&self, source: &Self) {
        let mut restore = TableRestore::default();
        let mut cursor = Some(TableCursor::of(TABLE));
        while let Some(at) = cursor {
            let part = source.tables.metadata.backup_part(&at).unwrap();
            restore.add(&self.tables.metadata, &part).unwrap();
            cursor = part.next.filter(TableCursor::is_within_table);
        }
    }

    /// Returns the peer TTL after serving until `second`.
    fn ttl_at(&self, second: u64) -> u16 {
        for now in self.clock.0.load(Relaxed)..=second {
            self.clock.0.store(now, Relaxed);
            self.tables.settings.keep_peers(Service::Listening, 0);
        }
        self.access.emergency().peer_ttl(self.clock.uptime())
    }
}

fn converge(a: &Node, b: &Node) -> InForce {
    for _ in 0..2 {
        a.pull(b);
        b.pull(a);
    }
    assert_eq!(a.tables.settings.current().rows, b.tables.settings.current().rows);
    a.tables.settings.current().settings.clone()
}

#[test]
fn closure_outlives_any_opening_that_has_not_seen_it() {
    // The clock of the node that opens is ahead.
    let [closer, opener] = [Node::new(1, 0, None), Node::new(2, 1000, None)];
    for earlier in ["acl.mode=off", "acl.mode=allow"] {
        closer.set(earlier);
        converge(&closer, &opener);
        closer.set("acl.mode=allow");
        opener.set("acl.mode=allow");
        opener.set("acl.mode=off");
        assert!(converge(&closer, &opener).is_closed(), "after {earlier}");
        assert!(!opener.access.lists().permits(&InfoHash([1; 20])));
    }
    assert!(matches!(opener.try_set("acl.mode"), Err(SettingsError::Closed)));
    opener.set("acl.mode=off");
    assert!(!converge(&closer, &opener).is_closed());
    assert!(closer.access.lists().permits(&InfoHash([1; 20])));
}

#[test]
fn node_that_has_missed_an_opening_and_its_removal_opens() {
    let dir = tempfile::tempdir().unwrap();
    let [absent, other] = [Node::new(1, 0, Some(dir.path())), Node::new(2, 10, None)];
    other.set("acl.mode=allow");
    assert!(converge(&absent, &other).is_closed() && is_marked_closed(dir.path()));
    other.set("acl.mode=off");
    other.set("acl.mode");
    assert!(!converge(&absent, &other).is_closed() && !is_marked_closed(dir.path()));
}

#[test]
fn closing_never_turns_a_deny_file_into_an_allow_list() {
    let node = Node::new(1, 0, None);
    let [denied, other] = [InfoHash([1; 20]), InfoHash([2; 20])];
    node.access
        .replace(FileLists { torrents: TorrentList::Deny([denied].into_iter().collect()), ..FileLists::default() });
    for (mode, serves_other) in [("allow", false), ("off", true)] {
        node.set(&format!("acl.mode={mode}"));
        assert_eq!([denied, other].map(|it| node.access.lists().permits(&it)), [false, serves_other]);
    }
}

#[test]
fn changes_on_two_sides_of_a_cut_end_with_a_ttl_that_suits_the_interval() {
    let [a, b] = [Node::new(1, 0, None), Node::new(2, 10, None)];
    a.set("announce.interval=1h announce.peer_ttl=2h");
    b.set("announce.peer_ttl=45m");
    let settings = converge(&a, &b);
    assert_eq!((settings.announce.interval_secs(), settings.announce.peer_ttl_secs()), (3600, 5280));
    assert_eq!(settings.all.validate(), Ok(()));
    b.set("announce.max_numwant=20");
}

#[test]
fn ttl_rises_no_faster_than_time_and_falls_once_it_has_passed() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new(1, 0, Some(dir.path()));
    node.set("announce.interval=1h announce.peer_ttl=2h");
    assert_eq!([0, 600, 3600, 9000].map(|second| node.ttl_at(second)), [3600, 4200, 7200, 7200]);
    node.set("announce.interval announce.peer_ttl");
    assert_eq!(node.ttl_at(9100), 7200);
    drop(node);
    let restarted = Node::new(1, 9200, Some(dir.path()));
    assert_eq!([9200, 16_199, 16_200].map(|second| restarted.ttl_at(second)), [7200, 7200, 3600]);
}

#[test]
fn raise_that_is_soon_undone_still_covers_the_clients_that_got_its_interval() {
    for (raise, undo) in [
        ("announce.interval=3h announce.peer_ttl=5h", "announce.interval announce.peer_ttl"),
        ("emergency.interval=3h", "emergency.interval"),
    ] {
        let node = Node::new(1, 0, None);
        if raise.starts_with("emergency") {
            node.tables.emergency.set(std::time::Duration::from_mins(2), audit()).unwrap();
        }
        node.set(raise);
        node.ttl_at(60);
        node.set(undo);
        assert!((61..12_000).all(|second| u64::from(node.ttl_at(second)) > second), "{raise}");
        assert_eq!(node.ttl_at(40_000), 3600);
    }
}

#[test]
fn undone_raise_of_the_ttl_alone_ends_at_once() {
    let node = Node::new(1, 0, None);
    node.set("announce.peer_ttl=8h");
    assert_eq!(node.ttl_at(2), 3602);
    node.set("announce.peer_ttl");
    assert_eq!([3, 5000].map(|second| node.ttl_at(second)), [3600; 2]);

    // Once it has risen, other copies may lack the renewals of two hours.
    node.set("announce.peer_ttl=8h");
    assert_eq!(node.ttl_at(40_000), 28_800);
    node.set("announce.peer_ttl");
    assert_eq!([40_001, 49_179, 49_180].map(|second| node.ttl_at(second)), [9180, 9180, 3600]);
}

#[test]
fn repeated_change_lets_the_ttl_fall_and_still_wins_after_a_cut() {
    let [repeater, other] = [Node::new(1, 0, None), Node::new(2, 0, None)];
    let change = "announce.interval=10m announce.peer_ttl=20m";
    for second in [0, 1800, 3599] {
        repeater.ttl_at(second);
        repeater.set(change);
    }
    assert_eq!(repeater.ttl_at(3601), 1200);
    converge(&repeater, &other);
    other.set("announce.peer_ttl=2h");
    repeater.ttl_at(3700);
    repeater.set(change);
    assert_eq!(converge(&repeater, &other).announce.peer_ttl_secs(), 1200);
}

#[test]
fn longer_ttl_of_another_member_revives_nothing_either() {
    let node = Node::new(1, 0, None);
    node.ttl_at(10);
    node.clock.0.store(11, Relaxed);
    node.tables.settings.keep_peers(Service::Listening, 9000);
    assert_eq!(node.tables.settings.peer_ttl(), 3601);
}

#[test]
fn node_that_was_cut_off_keeps_the_ttl_that_it_has_promised() {
    let [writer, absent] = [Node::new(1, 0, None), Node::new(2, 0, None)];
    writer.set("announce.interval=5m announce.peer_ttl=10m");
    assert_eq!([&writer, &absent].map(|node| node.ttl_at(5000)), [600, 3600]);
    absent.pull(&writer);
    assert_eq!(absent.ttl_at(5001), 3600);
    writer.tables.settings.keep_peers(Service::Listening, absent.tables.settings.keep_peers(Service::Listening, 600));
    assert_eq!(writer.tables.settings.peer_ttl(), 3600);
    assert_eq!([8599, 8601].map(|second| absent.ttl_at(second)), [3600, 600]);
}

#[test]
fn settings_are_written_and_read_as_released() {
    let format = Format::new("tables", format::NEWEST);
    format.assert_unchanged("setting.txt", Traced::<Row>::trace().text);
    let dir = tempfile::tempdir().unwrap();
    let written = Node::new(1, 0, Some(dir.path()));
    written
        .set("acl.mode=allow announce.max_numwant=20 announce.full_scrape rate_limit.exempt_networks=['10.0.0.0/8']");
    assert!(dir.path().join("format-version.2").exists());
    for sample in format.trees("settings", || Tree::read(dir.path())) {
        let dir = tempfile::tempdir().unwrap();
        sample.write(dir.path());
        let read = Node::new(1, 0, Some(dir.path()));
        let mut expected = written.tables.settings.current().settings.clone();
        expected.all.node.data_dir = DataDir::Named(dir.path().into());
        assert_eq!(read.tables.settings.current().settings, expected);
        read.set("acl.mode=off");
        assert!(!dir.path().join("format-version.2").exists());
    }
}
