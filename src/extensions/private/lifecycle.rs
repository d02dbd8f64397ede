//! This node's copy of the users, torrents and totals: how it becomes complete, what it lacks, and when it may go.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_accounting::{LedgerTime, Replica, StorageError};
use tidings_cluster::NodeId;
use tidings_common::faults;
use tidings_tracker::metadata::{MetadataError, MetadataService, TableAgreement};
use tidings_tracker::tables::roster::Expectation;
use tokio::time::{sleep, timeout};

use super::Private;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for another node to fetch the last write of a node that no longer serves, and is expected back.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that first hears of others this soon after its start is not ready until it has caught up with them.
const STARTUP: Duration = Duration::from_secs(30);
/// After this long, it serves anyway, because the others may be waiting for it in the same way.
const MAX_STARTUP: Duration = Duration::from_mins(10);

/// The other nodes, as far as membership knows them.
#[derive(Clone, Debug, Default)]
pub struct Neighbours {
    /// The nodes that are alive, or that gossip has not forgotten yet.
    pub alive: BTreeSet<NodeId>,
    /// The nodes that were last seen stopping gracefully.
    pub stopped: BTreeSet<NodeId>,
    /// Whether the settings point to a node that is not among them, and that may have data.
    pub is_seed_missing: bool,
}

/// A reason not to trust this node's copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// It has never had the data.
    Empty,
    /// It has only some of its files, or has fetched only some.
    Partial,
    /// Damage to this file has cost it some data, which it has not yet fetched again.
    Damaged { path: PathBuf },
    /// It has not yet fetched what changed while it was apart from another node.
    CatchingUp {
        /// Whether it has only just started, so that other nodes can serve its clients.
        is_starting: bool,
    },
    /// It has differed from another node's for longer than a repair should take.
    Diverged {
        node: NodeId,
        /// `totals`, or the name of a table.
        part: &'static str,
    },
    /// These users have the same name.
    DuplicateName { ids: Vec<u32> },
}

/// Why a node must keep its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandoverError {
    #[error(
        "no other node that stays is reachable, so this one may have the last copy of the users and totals; to stop it \
         and keep its disk, send it SIGTERM"
    )]
    Alone,
    #[error("no other node has all users and totals yet")]
    Pending,
}

/// A failure to mark the copy as complete.
#[derive(Debug, thiserror::Error)]
pub enum CompletionError {
    #[error(transparent)]
    Accounts(#[from] StorageError),
    #[error(transparent)]
    Tables(#[from] MetadataError),
}

impl Private {
    /// Whether this node has had all users, torrents and totals at some time.
    pub fn is_complete(&self) -> bool {
        self.tables.is_complete() && self.accounting.is_complete()
    }

    /// Whether this node has had all users and torrents at some time.
    pub fn has_tables(&self) -> bool {
        self.tables.is_complete()
    }

    fn is_new(&self) -> bool {
        !self.tables.is_complete() && !self.tables.is_damaged() && self.accounting.is_new()
    }

    /// Keeps the copy's state current. Never returns.
    pub async fn run_lifecycle(self: Arc<Self>, neighbours: Arc<dyn Fn() -> Neighbours + Send + Sync>) {
        loop {
            if let Err(error) = self.update_lifecycle(&neighbours()).await {
                // A failing disk is a health condition of its own.
                tracing::debug!(%error, "cannot mark this node's data as complete");
            }
            sleep(if self.is_complete() { 10 * POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// Marks the copy as complete if the cluster is new or the tables have arrived, and tells accounting whom to expect.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn update_lifecycle(&self, neighbours: &Neighbours) -> Result<(), CompletionError> {
        self.update_handovers(neighbours).await;
        let mut expected = neighbours.alive.clone();
        // A node that was converted to a standalone one still has its old roster.
        if self.metadata.is_some() {
            expected.extend(self.expected_nodes());
        }
        if self.is_cluster_new(&expected, neighbours) {
            self.accounting.initialize(rand::random()).await?;
            self.mark_tables_complete().await?;
            tracing::info!(event = "ledger_created", "no node has earlier data, so users and totals start empty");
        } else if !self.tables.is_complete()
            && !self.tables.is_damaged()
            && self.metadata.as_ref().is_some_and(MetadataService::has_copied_all)
        {
            self.mark_tables_complete().await?;
        }
        if self.tables.is_complete() {
            self.accounting.expect_nodes(expected);
        }
        let uptime = self.clock.uptime().since_start();
        if uptime >= MAX_STARTUP || (uptime >= STARTUP && !self.accounting.is_catching_up()) {
            self.is_starting.store(false, Relaxed);
        }
        Ok(())
    }

    /// Updates the nodes that have handed over all their announces, so that nobody need wait for them.
    ///
    /// The roster records that a node handed over when it stopped. But that node may have started again while all others
    /// were down, and then has announces that the roster knows nothing of. Only a node that has been running ever since
    /// can rule that out. The set is therefore never stored, and running nodes pass it on to each other.
    async fn update_handovers(&self, neighbours: &Neighbours) {
        let before = self.handed_over.lock().clone();
        let mut nodes = &before | &neighbours.stopped;
        for replica in self.accounting.replicas() {
            nodes.extend(replica.profile.handed_over);
        }
        let may_have_run = &neighbours.alive - &neighbours.stopped;
        nodes.retain(|node| !may_have_run.contains(node) && self.roster.records_handover(node.as_str()));
        if nodes != before {
            self.handed_over.lock().clone_from(&nodes);
            self.accounting.update_profile(|profile| profile.handed_over = nodes).await;
        }
    }

    /// Returns the other nodes on the roster.
    pub fn expected_nodes(&self) -> impl Iterator<Item = NodeId> {
        let is_other =
            |(id, expectation): &(String, _)| *id != self.me && matches!(expectation, Expectation::Running { .. });
        self.roster.list().into_iter().filter(is_other).map(|(id, _)| id.as_str().into())
    }

    /// A node that has lost its disk has empty files too. The cluster is therefore new only if every node that this one
    /// has heard of is empty as well.
    fn is_cluster_new(&self, expected: &BTreeSet<NodeId>, neighbours: &Neighbours) -> bool {
        if faults::TRUST_EMPTY_DISK.is_on() {
            return !self.is_complete();
        }
        let replicas = self.accounting.replicas();
        let is_new = |replica: &Replica| replica.profile.is_new && !replica.is_complete;
        self.is_new()
            && !neighbours.is_seed_missing
            && replicas.iter().all(is_new)
            && expected.iter().all(|node| replicas.iter().any(|replica| replica.node == *node))
    }

    async fn mark_tables_complete(&self) -> Result<(), MetadataError> {
        let tables = self.tables.clone();
        self.tables.volume().run(move || tables.mark_complete()).await?;
        self.accounting.update_profile(|profile| profile.is_new = false).await;
        Ok(())
    }

    fn table_agreements(&self) -> Vec<TableAgreement> {
        self.metadata.as_ref().map(MetadataService::agreements).unwrap_or_default()
    }

    /// Returns all reasons not to trust this node's copy, apart from nodes that it cannot reach.
    pub fn shortfalls(&self) -> Vec<Shortfall> {
        if let Some(path) = self.tables.damage().or_else(|| self.accounting.damage()) {
            return vec![Shortfall::Damaged { path }];
        }
        if !self.is_complete() {
            return vec![if self.is_new() { Shortfall::Empty } else { Shortfall::Partial }];
        }
        let mut found = Vec::new();
        let replicas = self.accounting.replicas();
        let tables = self.table_agreements();
        let is_source = |node: &NodeId| replicas.iter().any(|replica| replica.node == *node && replica.is_complete);
        let lacks_tables = tables.iter().any(|copy| !copy.has_synced && is_source(&copy.node));
        let is_silent = |node: &NodeId| !tables.iter().any(|copy| copy.node == *node);
        let lacks_digests = self.accounting.reachable_nodes().iter().any(is_silent);
        if self.accounting.is_unverified() || lacks_tables || lacks_digests {
            let is_behind = self.accounting.is_catching_up();
            found.push(Shortfall::CatchingUp { is_starting: self.is_starting.load(Relaxed) && is_behind });
        }
        for Replica { node, diverged_for, .. } in &replicas {
            if diverged_for.is_some() {
                found.push(Shortfall::Diverged { node: node.clone(), part: "totals" });
            }
        }
        for TableAgreement { node, diverged, .. } in tables {
            found.extend(diverged.map(|part| Shortfall::Diverged { node, part }));
        }
        let users = self.directory.users.snapshot();
        if let Some(name) = users.index().duplicate_names().next() {
            found.push(Shortfall::DuplicateName { ids: users.index().find_name(name) });
        }
        found
    }

    /// Announces that this node is leaving, and waits up to `patience` for a node that stays to have everything.
    ///
    /// # Errors
    /// If no such node is found. The announcement is then withdrawn.
    pub async fn prepare_to_leave(&self, patience: Duration) -> Result<(), HandoverError> {
        let _leaving = self.leaving.lock().await;
        let was_leaving = self.accounting.update_profile(|profile| profile.is_leaving = true).await.is_leaving;
        // Two nodes may leave at once. A successor that agrees up to the present has also shown whether it is leaving, so
        // they cannot each take the other for the one that stays.
        let result = self.wait_for_successor(self.accounting.now(), patience).await;
        if result.is_err() {
            self.accounting.update_profile(move |profile| profile.is_leaving = was_leaving).await;
        }
        result
    }

    /// Waits up to `patience` for a node that stays to have the last announces and writes. It always runs
    /// `stop_serving`, which must stop the frontends. A node that merely stops does its waiting before that.
    ///
    /// After [`Self::prepare_to_leave`], it also strikes this node off the roster. A node that merely stops stays on it,
    /// because it may start again while the others are down, and then has announces that they must wait for.
    ///
    /// # Errors
    /// If no such node is found. The others then keep expecting this one.
    pub async fn hand_over(
        &self,
        patience: Duration,
        stop_serving: impl Future<Output = ()>,
    ) -> Result<(), HandoverError> {
        let is_final = self.accounting.update_profile(|profile| profile.is_leaving = true).await.is_leaving;
        let finish = async {
            stop_serving.await;
            self.accounting.flush().await;
        };
        if is_final {
            finish.await;
            // The operator was told that the disk is no longer needed, so even being alone deserves a warning.
            self.wait_for_successor(self.accounting.latest(), patience).await.map_err(|_| HandoverError::Pending)?;
            return self.resign(None, self.accounting.latest(), patience).await;
        }
        let unreplicated = || self.accounting.metrics().local.load(Relaxed);
        let unreplicated_before = unreplicated();
        let through = self.accounting.latest();
        let confirmed = self.wait_for_successor(through, patience).await;
        finish.await;
        if let Err(HandoverError::Pending) = confirmed {
            return confirmed;
        }
        // Announces have arrived since the confirmation. Comparing again takes seconds, and is needless if a node that
        // stays has stored each of them before its client got the reply.
        let others_stay = self.accounting.replicas().iter().all(|replica| !replica.profile.is_leaving);
        if confirmed.is_err() || !others_stay || unreplicated() > unreplicated_before {
            self.wait_for_successor(self.accounting.latest(), RESIGN_TIMEOUT).await?;
        }
        let mut row = self.roster.get(&self.me);
        if let Some(Expectation::Running { has_handed_over, .. }) = &mut row {
            *has_handed_over = true;
        }
        self.resign(row, through, RESIGN_TIMEOUT).await
    }

    /// Sets or deletes this node's `row` in the roster, ends all writes, and waits for a node that stays to have those and
    /// the announces up to `through`.
    async fn resign(
        &self,
        row: Option<Expectation>,
        through: LedgerTime,
        patience: Duration,
    ) -> Result<(), HandoverError> {
        let tables = self.tables.clone();
        let roster = self.roster.clone();
        let me = self.me.clone();
        let close = move || {
            let result = roster.set(me, row);
            tables.close();
            result
        };
        let Ok(Ok(())) = timeout(patience, self.tables.volume().run(close)).await else {
            return Err(HandoverError::Pending);
        };
        self.wait_for_successor(through, patience).await.map_err(|_| HandoverError::Pending)
    }

    async fn wait_for_successor(&self, through: LedgerTime, patience: Duration) -> Result<(), HandoverError> {
        if faults::LEAVE_AT_ONCE.is_on() {
            return Ok(());
        }
        let start = self.clock.uptime();
        loop {
            let mut candidates = self.accounting.replicas();
            candidates.retain(|replica| !replica.profile.is_leaving);
            let tables = self.table_agreements();
            let has_everything = |replica: &Replica| {
                replica.is_complete
                    && replica.agrees_through >= Some(through)
                    && tables
                        .iter()
                        .any(|copy| copy.node == replica.node && copy.is_complete && copy.equal_at >= Some(start))
            };
            if candidates.iter().any(has_everything) {
                return Ok(());
            }
            if candidates.is_empty() {
                return Err(HandoverError::Alone);
            }
            if self.clock.uptime() >= start + patience {
                return Err(HandoverError::Pending);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
