//! Nodes with real links and files.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tempfile::TempDir;
use tidings_cluster::link::{Links, Services, testing};
use tidings_common::clock::SystemClock;
use tidings_protocol::Event;
use tokio::task::JoinSet;

use crate::batch::Vector;
use crate::tests::{plain, report};
use crate::{AccountId, Accounting, AccountingService, Options, Stamp, Storage};

const USERS: u32 = 20;
const OPTIONS: Options =
    Options { checkpoint_interval: Duration::ZERO, max_unsettled: 1000, retention: Duration::from_hours(1) };

struct Node {
    accounting: Arc<Accounting>,
    links: Arc<Links>,
    tasks: JoinSet<()>,
}

impl Node {
    async fn start(name: &str, origin: u64, storage: Storage, options: Options) -> Self {
        let accounting = Arc::new(Accounting::open(storage, Arc::new(SystemClock::start()), origin, options).unwrap());
        let services = Arc::new(Services::new(|_| true));
        let links = testing::start(testing::config(name), services.clone()).await;
        let (service, mut tasks) = (AccountingService::new(accounting.clone(), links.clone()), JoinSet::new());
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
        let is_empty = || self.accounting.storage.journal.end().unwrap() == Vector::default();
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
    let storage = Storage::in_dir(dir.path());
    let node = Node::start("a", 1, storage.clone(), OPTIONS).await;
    node.announce(1, Event::Started, 0).await;
    node.announce(1, Event::None, 5).await;
    node.wait_until_trimmed().await;
    node.announce(1, Event::Stopped, 7).await;
    node.stop().await;
    assert_eq!(Node::start("a", 2, storage, OPTIONS).await.uploaded().await, 7 * u64::from(USERS));
}

#[tokio::test]
async fn new_node_copies_the_checkpoint_and_keeps_its_own_entries() {
    let a = Node::start("a", 1, Storage::in_memory(), OPTIONS).await;
    a.announce(1, Event::Started, 0).await;
    a.announce(1, Event::None, 5).await;
    a.wait_until_trimmed().await;
    let b = Node::start("b", 2, Storage::in_memory(), OPTIONS).await;
    // Knowing of a member makes the node keep its journal for it.
    b.accounting.remotes.lock().0.entry("a".into()).or_default().watermark = Stamp(u64::MAX);
    b.announce(2, Event::Started, 0).await;
    b.announce(2, Event::None, 100).await;
    testing::until("b has settled", || b.accounting.unsettled_len() == 0).await;

    let changes = b.accounting.subscribe();
    connect(&a, &b).await;
    for node in [&a, &b] {
        node.wait_for_upload(105).await;
        assert_eq!(node.accounting.metrics().gaps.load(Relaxed), 0);
    }
    assert!(changes.take().is_none(), "the subscriber must learn that it has missed changes");
    b.announce(1, Event::None, 6).await;
    assert_eq!(a.uploaded().await, 106 * u64::from(USERS), "an answered announce is on the other node");
    a.wait_until_trimmed().await;
}

#[tokio::test]
async fn nodes_that_have_both_trimmed_report_a_gap_and_continue() {
    let (a, b) = (
        Node::start("a", 1, Storage::in_memory(), OPTIONS).await,
        Node::start("b", 2, Storage::in_memory(), OPTIONS).await,
    );
    for (node, torrent) in [(&a, 1), (&b, 2)] {
        node.announce(torrent, Event::Started, 0).await;
        node.announce(torrent, Event::None, torrent).await;
    }
    tokio::join!(a.wait_until_trimmed(), b.wait_until_trimmed());
    connect(&a, &b).await;
    testing::until("both report it", || [&a, &b].iter().all(|it| it.accounting.metrics().gaps.load(Relaxed) == 1))
        .await;
    a.announce(3, Event::Started, 0).await;
    a.announce(3, Event::None, 10).await;
    assert_eq!([a.uploaded().await, b.uploaded().await], [11, 12].map(|bytes| bytes * u64::from(USERS)));
}

#[tokio::test]
async fn settlement_waits_for_a_silent_node_until_memory_is_full() {
    let node =
        Node::start("a", 1, Storage::in_memory(), Options { max_unsettled: 3 * USERS as usize, ..OPTIONS }).await;
    node.accounting.remotes.lock().0.entry("b".into()).or_default();
    node.announce(1, Event::Started, 0).await;
    node.announce(1, Event::None, 1).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(node.accounting.unsettled_len(), 2 * USERS as usize);
    node.announce(1, Event::None, 2).await;
    testing::until("entries are settled", || node.accounting.unsettled_len() < 3 * USERS as usize).await;
    assert_eq!(node.uploaded().await, 2 * u64::from(USERS));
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
    let since = Stamp(node.accounting.now().0 + 1000);
    announce((1500..6000).step_by(2).collect(), 1).await;
    for (since, expected) in [(Stamp(0), 4500), (since, 2250)] {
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
