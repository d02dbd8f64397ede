//! Snapshots of nodes that pull and drop partitions.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tempfile::TempDir;
use tidings_common::clock::{Clock, Now, SystemClock};
use tidings_node::server::Node;
use tidings_protocol::{Announce, Event, InfoHash, PeerAddr};
use tidings_testkit::wait::eventually;
use tidings_tracker::partition::{OwnerIndex, SharedStatus};

const SWARMS: u8 = 100;

/// Stalls restores, as a slow disk would.
struct SlowRestores(SystemClock);

impl Clock for SlowRestores {
    fn now(&self) -> Now {
        if std::thread::current().name() == Some("restore") {
            std::thread::sleep(Duration::from_millis(500));
        }
        self.0.now()
    }
}

fn status(node: &Node) -> &SharedStatus {
    &node.context().cluster.as_ref().unwrap().status
}

fn swarms_on_disk(data_dir: &Path) -> usize {
    let read = |owner| std::fs::read(data_dir.join(format!("snapshot/owner-{owner}.snap"))).unwrap_or_default();
    let bytes = [0, 1].map(read).concat();
    (1..=SWARMS).filter(|swarm| bytes.windows(20).any(|it| it == [*swarm; 20])).count()
}

/// Starts and fills node `a`, then starts node `b`.
async fn start_pair(dir: &Path, replicas: u8) -> (Node, Node) {
    let start = async |name: &str, seeds: &[_]| {
        let mut settings = super::readiness::settings(dir, name, seeds);
        (settings.node.data_dir, settings.node.snapshot_interval) = (Some(dir.join(name)), Duration::from_secs(1));
        (settings.announce.threads, settings.cluster.replicas_per_region) = (1, replicas);
        Node::start(settings, Arc::new(SlowRestores(SystemClock::start())), None).await.unwrap()
    };
    let a = start("a", &[]).await;
    eventually("a holds all partitions", async || status(&a).now.load().held == 8).await;
    for swarm in 1..=SWARMS {
        let info_hash = InfoHash([swarm; 20]);
        let peer = PeerAddr::new(Ipv4Addr::new(10, 0, 0, 1).into(), 80);
        let announce = Announce { info_hash, peer, event: Event::Started, seeder: false, num_want: 0 };
        a.router().announce(announce).await.unwrap();
    }
    eventually("a has written its swarms", async || swarms_on_disk(&dir.join("a")) == usize::from(SWARMS)).await;
    let b = start("b", &[a.context().settings.cluster.gossip_listen.unwrap()]).await;
    (a, b)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn restarted_owner_pulls_nothing_that_is_on_disk() {
    let dir = TempDir::new().unwrap();
    let (a, b) = start_pair(dir.path(), 2).await;
    eventually("b has written what it pulled", async || {
        status(&b).now.load().held == 8 && swarms_on_disk(&dir.path().join("b")) == usize::from(SWARMS)
    })
    .await;
    let received = || b.router().owners().merged.new.load(Relaxed);
    let pulls = status(&b).pulls.load(Relaxed);
    let before = received();
    let _ = b.router().visit_owner(OwnerIndex(0), |_, _| std::panic::resume_unwind(Box::new("on purpose"))).await;
    eventually("the owner's partitions are pulled", async || status(&b).pulls.load(Relaxed) >= pulls + 4).await;
    assert_eq!((before, received()), (SWARMS.into(), SWARMS.into()));
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn dropped_partitions_leave_the_disk() {
    let dir = TempDir::new().unwrap();
    let (a, b) = start_pair(dir.path(), 1).await;
    eventually("each swarm is on one disk", async || {
        let [a, b] = ["a", "b"].map(|name| swarms_on_disk(&dir.path().join(name)));
        b > 0 && a + b == usize::from(SWARMS)
    })
    .await;
    tokio::join!(a.stop(), b.stop());
}
