//! Nodes with real links and files.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tidings_cluster::link::{Links, Services, testing};
use tidings_common::clock::SystemClock;
use tidings_common::volume::Directory;
use tidings_protocol::Event;
use tokio::task::JoinSet;

use crate::tests::{plain, report};
use crate::{AccountId, Accounting, AccountingService, LedgerTime, Options, Storage};

const USERS: u32 = 20;
const OPTIONS: Options =
    Options { checkpoint_interval: Duration::ZERO, max_unsettled: 1000, batch_delay: Duration::from_millis(3) };

struct Node {
    accounting: Arc<Accounting>,
    links: Arc<Links>,
    tasks: JoinSet<()>,
}

impl Node {
    async fn start(name: &str, process: u64, storage: Storage, options: Options) -> Self {
        let accounting = Arc::new(Accounting::open(storage, Arc::new(SystemClock::start()), options).unwrap());
        let services = Arc::new(Services::new(|_| true));
        let links = testing::start(testing::config(name), services.clone()).await;
        let service = AccountingService::new(accounting.clone(), links.clone(), process);
        let mut tasks = JoinSet::new();
        services.register(service.clone());
        tasks.spawn(accounting.clone().run_batcher());
        tasks.spawn(accounting.clone().run_journal());
        tasks.spawn(accounting.clone().run_checkpoints());
        tasks.spawn(service.clone().run_status());
        tasks.spawn(service.run_repair());
        Self { accounting, links, tasks }
    }

    async fn stop(mut self) {
        self.tasks.shutdown().await;
        self.links.stop().await;
    }

    /// Reports the same counter for all users.
    async fn announce(&self, torrent: u64, event: Event, uploaded: u64) {
        for user in 0..USERS {
            self.accounting.record(AccountId { user, torrent }, report(event, uploaded, None)).await.unwrap();
        }
    }

    async fn uploaded(&self) -> u64 {
        self.accounting.user_totals(0..=u32::MAX).await.unwrap().values().map(|it| it.uploaded).sum()
    }

    async fn wait_for_upload(&self, per_user: u64) {
        for _ in 0..600 {
            if self.uploaded().await == per_user * u64::from(USERS) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("{} bytes instead of {per_user} per user", self.uploaded().await);
    }

    async fn wait_until_trimmed(&self) {
        let is_empty = || {
            let mut records = 0;
            let count = |_, _: &[u8]| {
                records += 1;
                Ok(())
            };
            self.accounting.storage.journal.replay(count).unwrap();
            records == 0
        };
        testing::until("the journal is empty", || is_empty() && self.accounting.unsettled_len() == 0).await;
    }
}

async fn connect(a: &Node, b: &Node) {
    testing::connect(&a.links, &[("b", &b.links)]).await;
    testing::connect(&b.links, &[("a", &a.links)]).await;
}

#[tokio::test]
async fn restart_keeps_settled_and_unsettled_entries() {
    let dir = TempDir::new().unwrap();
    let storage = Storage::new(Arc::new(Directory(dir.path().into())));
    let node = Node::start("a", 1, storage.clone(), OPTIONS).await;
    node.announce(1, Event::Started, 0).await;
    node.announce(1, Event::None, 5).await;
    node.wait_until_trimmed().await;
    node.announce(1, Event::Stopped, 7).await;
    node.stop().await;
    assert_eq!(Node::start("a", 2, storage, OPTIONS).await.uploaded().await, 7 * u64::from(USERS));
}

#[tokio::test]
async fn new_node_is_complete_once_it_has_all_accounts_and_keeps_its_own() {
    let a = Node::start("a", 1, Storage::in_memory(), OPTIONS).await;
    a.accounting.initialize(7).await.unwrap();
    a.announce(1, Event::Started, 0).await;
    a.announce(1, Event::None, 5).await;
    a.wait_until_trimmed().await;
    let b = Node::start("b", 2, Storage::in_memory(), OPTIONS).await;
    b.announce(2, Event::Started, 0).await;
    b.announce(2, Event::None, 100).await;
    assert!(b.accounting.is_catching_up());

    let changes = b.accounting.subscribe();
    connect(&a, &b).await;
    a.wait_for_upload(105).await;
    testing::until("b is complete", || b.accounting.knows(7)).await;
    assert_eq!(b.uploaded().await, 105 * u64::from(USERS));
    assert_eq!(changes.take().unwrap().len(), USERS as usize, "the subscriber learns of the fetched accounts");
    b.announce(1, Event::None, 6).await;
    assert_eq!(a.uploaded().await, 106 * u64::from(USERS), "an answered announce is on the other node");
}

#[tokio::test]
async fn nodes_that_have_both_settled_merge_their_accounts() {
    let a = Node::start("a", 1, Storage::in_memory(), OPTIONS).await;
    let b = Node::start("b", 2, Storage::in_memory(), OPTIONS).await;
    // One run spans both nodes, and each has another of its own.
    a.announce(1, Event::Started, 0).await;
    a.announce(1, Event::None, 1).await;
    b.announce(1, Event::Stopped, 3).await;
    for (node, bytes) in [(&a, 10), (&b, 100)] {
        node.announce(1, Event::Started, 0).await;
        node.announce(1, Event::Stopped, bytes).await;
    }
    tokio::join!(a.wait_until_trimmed(), b.wait_until_trimmed());
    connect(&a, &b).await;
    for node in [&a, &b] {
        node.wait_for_upload(113).await;
    }
}

#[tokio::test]
async fn absent_node_holds_back_the_watermark_but_no_checkpoint() {
    let node = Node::start("a", 1, Storage::in_memory(), OPTIONS).await;
    node.accounting.initialize(7).await.unwrap();
    node.accounting.expect_nodes(BTreeSet::from(["b".into()]));
    node.announce(1, Event::Started, 0).await;
    node.announce(1, Event::None, 2).await;
    node.wait_until_trimmed().await;
    assert_eq!(node.uploaded().await, 2 * u64::from(USERS));
    assert_eq!(node.accounting.watermark(), LedgerTime::ZERO);
    node.accounting.expect_nodes(BTreeSet::new());
    assert!(node.accounting.watermark() > LedgerTime::ZERO);
}

#[test]
fn lost_file_makes_the_ledger_incomplete() {
    for file in [crate::ACCOUNTS_FILE, crate::JOURNAL_FILE] {
        for keeps_empty_file in [false, true] {
            let dir = TempDir::new().unwrap();
            let storage = || Storage::new(Arc::new(Directory(dir.path().into())));
            let open = || Accounting::open(storage(), Arc::new(SystemClock::start()), OPTIONS).unwrap();
            storage().mark_complete(7).unwrap();
            assert!(open().is_complete());
            std::fs::remove_file(dir.path().join(file)).unwrap();
            if keeps_empty_file {
                std::fs::write(dir.path().join(file), "").unwrap();
            }
            let accounting = open();
            assert!(!accounting.is_complete() && !accounting.is_new(), "{file}");
        }
    }
}

#[tokio::test]
async fn pages_cover_each_account_once() {
    let node = Node::start("a", 1, Storage::in_memory(), Options { max_unsettled: 100_000, ..OPTIONS }).await;
    let announce = async |ids: Vec<u64>, uploaded| {
        let mut all = JoinSet::new();
        for torrent in ids {
            let accounting = node.accounting.clone();
            all.spawn(async move { accounting.record(AccountId { user: 1, torrent }, plain(uploaded)).await.unwrap() });
        }
        all.join_all().await
    };
    announce((0..3000).collect(), 0).await;
    node.wait_until_trimmed().await;
    let since = node.accounting.now();
    announce((1500..6000).step_by(2).collect(), 1).await;
    for (since, expected) in [(LedgerTime::ZERO, 4500), (since, 2250)] {
        let (mut ids, mut next) = (Vec::new(), Some(AccountId::default()));
        while let Some(from) = next {
            let page = node.accounting.page(from..=AccountId::MAX, since).await.unwrap();
            ids.extend(page.accounts.iter().map(|(id, _)| *id));
            next = page.next;
        }
        assert!(ids.is_sorted_by(|a, b| a < b) && ids.len() == expected, "{} accounts", ids.len());
    }
    assert_eq!(node.uploaded().await, 750);
}
