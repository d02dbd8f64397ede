//! The operations part of a node, which reports on all other parts.

use std::sync::Arc;

use tokio::sync::Notify;

use super::background::Background;
use super::cluster::Cluster;
use super::core::Core;
use super::frontends::Frontends;
use super::threads::Threads;
use crate::access::shared::ChangeLog;
use crate::frontend::http::SharedCertificate;
use crate::ops::{self, Addrs};
use crate::partition::snapshot::Snapshots;
use tidings_common::config::Settings;

/// The running parts of a node.
pub struct ReportedParts<'a> {
    pub core: &'a Core,
    pub frontends: &'a Frontends,
    pub threads: &'a Threads,
    pub background: &'a Background,
    pub snapshots: Option<&'a Snapshots>,
    pub cluster: Option<&'a Cluster>,
}

impl ReportedParts<'_> {
    /// Measures the load of the node from now on, and reports it to the other nodes and to the public, if they may ask for it.
    /// Returns what the operations endpoints read.
    pub fn start_reporting(
        self,
        settings: Settings,
        addrs: Addrs,
        lists: Arc<ChangeLog>,
        certificate: Arc<SharedCertificate>,
    ) -> Arc<ops::Context> {
        let Self { core, frontends, threads, background, snapshots, cluster } = self;
        let context = Arc::new(ops::Context {
            settings,
            addrs,
            threads: threads.len(),
            router: core.router.clone(),
            udp: frontends.udp.clone(),
            http: frontends.http.clone(),
            outboxes: threads.outboxes().cloned().collect(),
            udp_receive_bytes: threads.udp_receive_bytes(),
            event_loops: threads.event_loops().chain([&background.control]).cloned().collect(),
            answers: core.common.answers.clone(),
            load: ops::LoadMeter::default(),
            snapshots: snapshots.map(Snapshots::status).cloned(),
            cluster: cluster.map(Cluster::view),
            replication: core.common.replication.clone(),
            lists,
            certificate,
            site: parking_lot::Mutex::default(),
            leave: Arc::new(Notify::new()),
            clock: core.common.clock.clone(),
        });

        tokio::spawn(ops::measure(Arc::downgrade(&context)));
        if context.settings.announce.statistics {
            // Set here only.
            let _ = context.http.statistics.set(Box::new(ops::statistics(&context)));
        }
        if let Some(cluster) = cluster {
            cluster.set_reports(Box::new(ops::Reports::new(&context)));
        }
        context
    }
}
