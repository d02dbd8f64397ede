use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use proptest::prelude::*;
use redb::backends::InMemoryBackend;
use redb::{BackendError, Database, StorageBackend};

use super::*;
use crate::access::shared::MAX_AUTHOR;
use crate::access::{Emergency, FileLists};
use tidings_common::clock::{Now, SystemClock};
use tidings_common::config::Settings;
use tidings_protocol::InfoHash;

fn access() -> Arc<Access> {
    let settings = Settings::default();
    Arc::new(Access::new(FileLists::default(), &settings, 7, Arc::new(Emergency::new(&settings))))
}

fn log(dir: Option<&Path>) -> ChangeLog {
    ChangeLog::open(dir, access(), Arc::new(SystemClock::start())).unwrap()
}

fn request(list: ListName, action: ListAction, entries: Entries) -> ChangeRequest {
    ChangeRequest { list, action, entries, author: "ann".into(), reason: "a takedown notice".into() }
}

fn hashes(numbers: &[u8]) -> Entries {
    Entries::InfoHashes(numbers.iter().map(|number| InfoHash([*number; 20])).collect())
}

fn denied(log: &ChangeLog) -> Vec<u8> {
    log.lists().denied.page(None, 100).iter().map(|hash| hash.0[0]).collect()
}

#[test]
fn changes_take_effect_at_once_and_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let first = log(Some(dir.path()));
    let digest = first.digest();
    let deny = |action, numbers: &[u8], dry_run| {
        first.change(request(ListName::DeniedTorrents, action, hashes(numbers)), 1, dry_run).unwrap()
    };
    assert_eq!(deny(ListAction::Add, &[1, 2], true), Changed { changed: 2, entries: 2 });
    assert_eq!((denied(&first), *digest.borrow()), (vec![], 0), "a dry run changes nothing");
    assert_eq!(deny(ListAction::Add, &[1, 2, 1], false), Changed { changed: 2, entries: 2 });
    assert_eq!(deny(ListAction::Add, &[2, 3], false), Changed { changed: 1, entries: 3 });
    let before = *digest.borrow();
    assert_eq!(deny(ListAction::Add, &[2, 3], false), Changed { changed: 0, entries: 3 });
    assert_eq!(*digest.borrow(), before, "what is so already is no change");
    assert_eq!(deny(ListAction::Remove, &[1, 9], false), Changed { changed: 1, entries: 2 });
    assert!(!first.access.lists().permits(&InfoHash([2; 20])) && first.access.lists().permits(&InfoHash([1; 20])));
    let block = Entries::parse(ListName::BlockedNetworks, ["203.0.113.0/24"].into_iter()).unwrap();
    first.change(request(ListName::BlockedNetworks, ListAction::Add, block), 1, false).unwrap();
    let clients = Entries::Clients(vec!["-XX".into()]);
    first.change(request(ListName::BlockedClients, ListAction::Add, clients), 1, false).unwrap();
    let digest = *first.digest().borrow();
    drop(first);
    assert_eq!(dir.path().join("lists.redb").metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let second = log(Some(dir.path()));
    assert_eq!((denied(&second), *second.digest().borrow()), (vec![2, 3], digest));
    let lists = second.lists();
    assert!(lists.blocked.contains("203.0.113.9".parse().unwrap()));
    assert!(!lists.serves(|| Some(*b"-XX0012-000000000000")) && lists.serves(|| Some(*b"-TR4000-000000000000")));
    let history = second.history(ListName::DeniedTorrents, 10);
    let actions: Vec<_> = history.iter().map(|(_, header)| (header.action, header.entries)).collect();
    assert_eq!(actions, [(ListAction::Remove, 1), (ListAction::Add, 1), (ListAction::Add, 2)]);
    assert_eq!((&*history[0].1.author, &*history[0].1.reason), ("ann", "a takedown notice"));
}

#[test]
fn what_replaces_a_list_makes_earlier_changes_void() {
    let log = log(None);
    let change = |action, numbers: &[u8]| {
        log.change(request(ListName::DeniedTorrents, action, hashes(numbers)), 1, false).unwrap()
    };
    change(ListAction::Add, &[1, 2]);
    let early = log.read(log.ids()[0]).unwrap().unwrap();
    change(ListAction::Add, &[3]);
    assert_eq!(change(ListAction::Replace, &[2, 4]), Changed { changed: 3, entries: 2 });
    assert_eq!((denied(&log), log.ids().len()), (vec![2, 4], 1));
    assert!(!log.receive(&early).unwrap(), "it is void");
    assert_eq!(log.ids().len(), 1);
}

#[test]
fn a_list_that_replaces_itself_loses_its_history() {
    let log = log(None);
    let change =
        |action, numbers: &[u8]| log.change(request(ListName::DeniedTorrents, action, hashes(numbers)), 1, false);
    change(ListAction::Add, &[1, 2]).unwrap();
    change(ListAction::Remove, &[2]).unwrap();
    let (_, header) = log.history(ListName::DeniedTorrents, 1).remove(0);
    let many = (0..MAX_CHANGES as u64).map(|number| (ChangeId::new(2, number), header.clone()));
    log.state.lock().headers.extend(many);
    assert!(matches!(change(ListAction::Add, &[3]), Err(LogError::TooManyChanges)));

    assert_eq!(change(ListAction::Replace, &[1]).unwrap(), Changed { changed: 0, entries: 1 });
    let ids = log.ids();
    assert_eq!((denied(&log), ids.len()), (vec![1], 1));
    change(ListAction::Replace, &[1]).unwrap();
    assert_eq!(log.ids(), ids, "there is nothing to drop");
    change(ListAction::Add, &[3]).unwrap();
}

/// A disk that can fail to sync: what was written may be there nevertheless.
#[derive(Clone, Debug, Default)]
struct Disk {
    memory: Arc<InMemoryBackend>,
    fails: Arc<AtomicBool>,
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        self.memory.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.memory.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.memory.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.fails.load(Relaxed) {
            return Err(BackendError::Io(std::io::Error::from_raw_os_error(libc::EIO)));
        }
        self.memory.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.memory.write(offset, data)
    }
}

#[test]
fn lists_can_be_changed_again_once_the_disk_works_again() {
    let disk = Disk::default();
    let open = || {
        let disk = disk.clone();
        let store = Store::with_opener(Box::new(move || Database::builder().create_with_backend(disk.clone())));
        let state = State::read(&store).unwrap();
        ChangeLog::new(store, state, access(), Arc::new(SystemClock::start()))
    };
    let log = open();
    let change =
        |action, numbers: &[u8]| log.change(request(ListName::DeniedTorrents, action, hashes(numbers)), 1, false);
    change(ListAction::Add, &[1, 2]).unwrap();
    disk.fails.store(true, Relaxed);
    for _ in 0..2 {
        assert!(matches!(change(ListAction::Replace, &[3]), Err(LogError::Store(_))));
        assert_eq!(denied(&log), [1, 2]);
    }
    disk.fails.store(false, Relaxed);
    change(ListAction::Replace, &[4]).unwrap();
    change(ListAction::Add, &[5]).unwrap();
    let (lists, digest) = (denied(&log), *log.digest().borrow());
    assert_eq!(lists, [4, 5]);
    drop(log);
    let log = open();
    assert_eq!((denied(&log), *log.digest().borrow()), (lists, digest), "the file has the same changes");
}

/// The wall clock, in milliseconds; no time passes.
struct Wall(u64);

impl Clock for Wall {
    fn now(&self) -> Now {
        Now { wall_millis: self.0, ..Now::default() }
    }
}

#[test]
fn a_file_that_another_node_has_open_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let first = log(Some(dir.path()));
    let second = || ChangeLog::open(Some(dir.path()), access(), Arc::new(SystemClock::start()));
    assert!(matches!(second(), Err(LogError::InUse { .. })));
    drop(first);
    assert!(second().is_ok());
}

#[test]
fn an_old_emergency_does_not_begin_again_while_the_clock_is_behind() {
    const BEGUN: u64 = 1_700_000_000_000;
    let dir = tempfile::tempdir().unwrap();
    let open = |now| ChangeLog::open(Some(dir.path()), access(), Arc::new(Wall(now))).unwrap();
    let end = Entries::Times(vec![BEGUN + 1000]);
    open(BEGUN).change(request(ListName::Emergency, ListAction::Replace, end), 1, false).unwrap();
    assert!(!open(BEGUN - 365 * MAX_EMERGENCY).is_emergency());
    assert!(open(BEGUN - MAX_SKEW.as_millis() as u64).is_emergency(), "clocks differ a little");
    assert!(!open(BEGUN + 1000).is_emergency());
}

/// As `tidings list import --replace` does with more entries than a change has.
#[test]
fn what_stays_in_a_list_holds_while_parts_replace_it() {
    let [log, near, away] = [(); 3].map(|()| log(None));
    let follow = |other: &ChangeLog| {
        for id in log.ids() {
            other.receive(&log.read(id).unwrap().unwrap()).unwrap();
            assert!(denied(other).contains(&2), "{:?}", denied(other));
        }
    };
    let part = |action, numbers: &[u8], replacement| {
        log.replace_part(request(ListName::DeniedTorrents, action, hashes(numbers)), replacement, 1)
    };
    log.change(request(ListName::DeniedTorrents, ListAction::Add, hashes(&[1, 2, 3])), 1, false).unwrap();
    [&near, &away].into_iter().for_each(follow);
    log.change(request(ListName::DeniedTorrents, ListAction::Remove, hashes(&[3])), 1, false).unwrap();

    let (changed, interrupted) = part(ListAction::Add, &[4, 5], 0).unwrap();
    assert_eq!(changed, Changed { changed: 2, entries: 4 });
    follow(&near);
    let (changed, replacement) = part(ListAction::Add, &[4, 6], 0).unwrap();
    assert_eq!(changed, Changed { changed: 1, entries: 5 });
    follow(&near);
    let (changed, _) = part(ListAction::Replace, &[2, 7], replacement).unwrap();
    assert_eq!(changed, Changed { changed: 3, entries: 4 }, "7 is new, 1 and 5 are removed");
    [&near, &away].into_iter().for_each(follow);
    for node in [&log, &near, &away] {
        assert_eq!((denied(node), node.ids().len()), (vec![2, 4, 6, 7], 2), "the parts are all that is stored");
    }
    assert!(matches!(part(ListAction::Replace, &[2], interrupted), Err(LogError::Replaced)));
}

#[test]
fn changes_from_the_future_and_nonsense_are_refused() {
    let log = log(None);
    let change = |millis: u64, entries: &[u8]| {
        let change = Change {
            id: ChangeId::new(millis, 1),
            list: ListName::DeniedTorrents,
            action: ListAction::Add,
            author: String::new(),
            reason: String::new(),
            entries: ByteBuf::from(entries),
            since: None,
        };
        log.receive(&rmp_serde::to_vec_named(&change).unwrap())
    };
    assert!(matches!(change(u64::MAX / 2, &[1; 20]), Err(LogError::Future)));
    assert!(matches!(change(1, &[1; 21]), Err(LogError::Malformed)));
    assert!(matches!(log.receive(b"?"), Err(LogError::Malformed)));
    assert!(change(1, &[1; 20]).unwrap());
}

#[test]
fn a_faulty_node_cannot_fill_the_memory_of_others() {
    let log = log(None);
    let mut change = Change {
        id: ChangeId::new(1, 1),
        list: ListName::DeniedTorrents,
        action: ListAction::Add,
        author: "a".repeat(MAX_AUTHOR + 1),
        reason: String::new(),
        entries: ByteBuf::from([1; 20]),
        since: None,
    };
    let receive = |change: &Change| log.receive(&rmp_serde::to_vec_named(change).unwrap());
    assert!(matches!(receive(&change), Err(LogError::TooLong)));
    change.author.pop();
    assert!(receive(&change).unwrap());

    let header = Header::of(&change, &hashes(&[1]));
    let many = (0..2 * MAX_CHANGES as u64).map(|number| (ChangeId::new(2, number), header.clone()));
    log.state.lock().headers.extend(many);
    change.id = ChangeId::new(3, 1);
    assert!(matches!(receive(&change), Err(LogError::TooManyChanges)));
    change.action = ListAction::Replace;
    assert!(receive(&change).unwrap(), "this makes them one");
    assert_eq!(log.changes(ListName::DeniedTorrents), 1);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// Two operators change the lists at two nodes; the changes reach a third one in any order.
    #[test]
    fn all_nodes_end_with_the_same_lists(
        steps in prop::collection::vec((any::<bool>(), 0u8..10, prop::collection::vec(0u8..12, 0..5)), 0..12),
        order in any::<prop::sample::Index>(),
    ) {
        let nodes = [log(None), log(None)];
        let mut replacements = [0; 2];
        for (number, (first, step, numbers)) in steps.iter().enumerate() {
            let action = match step { 0 | 9 => ListAction::Replace, 1..=3 => ListAction::Remove, _ => ListAction::Add };
            let (node, replacement) = (&nodes[usize::from(*first)], &mut replacements[usize::from(*first)]);
            let request = request(ListName::DeniedTorrents, action, hashes(numbers));
            if *step < 8 {
                node.change(request, number as u64, false).unwrap();
            } else {
                // One that was replaced meanwhile begins again.
                let part = node.replace_part(request, *replacement, number as u64);
                *replacement = part.map_or(0, |(_, next)| if action == ListAction::Replace { 0 } else { next });
            }
        }
        let changes = |node: &ChangeLog| -> Vec<_> {
            node.ids().into_iter().map(|id| node.read(id).unwrap().unwrap()).collect()
        };
        let [a, b] = [changes(&nodes[0]), changes(&nodes[1])];
        a.iter().for_each(|change| _ = nodes[1].receive(change).unwrap());
        b.iter().for_each(|change| _ = nodes[0].receive(change).unwrap());
        let third = log(None);
        let mut all = [a, b].concat();
        if !all.is_empty() {
            let length = all.len();
            all.rotate_left(order.index(length));
        }
        all.iter().for_each(|change| _ = third.receive(change).unwrap());
        for node in [&nodes[1], &third] {
            prop_assert_eq!(denied(&nodes[0]), denied(node));
            prop_assert_eq!(*nodes[0].digest().borrow(), *node.digest().borrow());
        }
        prop_assert_eq!(third.lists().len(ListName::DeniedTorrents), denied(&third).len());
    }
}
