//! The labels of the simulated disks: strangers, and restores that do not finish.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tidings_accounting::Storage;
use tidings_api::UserSpec;
use tidings_common::identity::{Claim, ClusterId, DataLabel, IdentityError, Label, Mode, ModeSettings, Origin};
use tidings_common::volume::Volume;
use tidings_tracker::metadata::TableRestore;

use super::node::{Backup, Host, Process};
use super::{CLUSTERS_APART, NODES, RESTORED_WHOLE, STEP, Simulation};
use crate::sim::disk::{Condition, Disk};

const LABEL: Label = Label { id: ClusterId(7), mode: Mode::Private };
const OTHER_LABEL: Label = Label { id: ClusterId(8), ..LABEL };
const PRIVATE: ModeSettings = ModeSettings { mode: Mode::Private, convert_to: None };
const PUBLIC: ModeSettings = ModeSettings { mode: Mode::Public, convert_to: None };
/// A user that only the other cluster has.
const STRANGER: &str = "stranger";
/// Long enough for two nodes of one cluster to exchange their tables.
const VISIT: Duration = Duration::from_secs(3);
/// About the number of writes in a restore.
const RESTORE_WRITES: u32 = 24;

impl Host {
    /// Mounts the disk as a starting node does.
    pub(super) fn claim(&self) -> (Label, Arc<dyn Volume>) {
        let claimed = self.read_label().and_then(|data| data.claim(PRIVATE, Claim::Member(LABEL.id)));
        claimed.expect("the disk works, and has one cluster's data")
    }

    fn read_label(&self) -> Result<DataLabel, IdentityError> {
        self.disk.set_condition(Condition::Working);
        DataLabel::read(self.disk.mount())
    }

    /// Does what `tidings cluster restore` does, with a backup or with `--accept-loss`.
    pub(super) fn restore(&mut self, backup: Option<&Backup>) {
        let result = match backup {
            Some(backup) => self.restore_backup(backup),
            None => self.accept_loss(),
        };
        result.expect("the disk works");
    }

    fn restore_backup(&mut self, backup: &Backup) -> Result<(), Box<dyn Error>> {
        let mut data = self.read_label()?;
        data.begin_restore(PRIVATE, LABEL, Origin::SameCluster)?;
        self.merge(backup, data.open()?)?;
        Ok(data.finish_restore()?)
    }

    fn merge(&mut self, backup: &Backup, volume: Arc<dyn Volume>) -> Result<(), Box<dyn Error>> {
        let (tables, _) = self.open_tables(volume.clone())?;
        let mut storage = Storage::open(volume)?;
        let mut restore = TableRestore::default();
        for part in &backup.tables {
            restore.add(&tables.metadata, part)?;
        }
        for page in &backup.accounts {
            storage.restore(page)?;
        }
        Ok(tables.metadata.mark_complete()?)
    }

    fn accept_loss(&mut self) -> Result<(), Box<dyn Error>> {
        let (_, volume) = self.claim();
        let (tables, _) = self.open_tables(volume.clone())?;
        Storage::open(volume)?.mark_complete(self.starts)?;
        Ok(tables.metadata.mark_complete()?)
    }
}

impl Simulation {
    /// Cuts the power during a restore, tries to start the node, and repeats the restore.
    pub(super) fn interrupt_restore(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        let backup = self.backup.as_ref().expect("there is a backup");
        host.kill();
        let mut data = host.read_label().expect("the disk works");
        host.disk.lose_power_after(self.random.random_range(0..RESTORE_WRITES), &mut self.random);
        let volume = data.begin_restore(PRIVATE, LABEL, Origin::SameCluster).and_then(|_| data.open());
        let is_partial = volume.is_ok_and(|volume| host.merge(backup, volume).is_err());
        if !is_partial {
            // Whether the power lasts or not, the node has all of the backup or nothing.
            let _ = data.finish_restore();
        }
        host.disk.keep_power();
        let check = host.read_label().and_then(|data| data.check(PRIVATE));
        if is_partial && !matches!(check, Err(IdentityError::UnfinishedRestore { .. })) {
            self.violated(RESTORED_WHOLE, format!("n{node} starts with {check:?}"));
        }
        self.restore(node);
    }

    /// Tries to start a node that is down in public mode. Then runs another cluster's node in its place for a while.
    pub(super) fn start_stranger(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        let may_start = host.read_label().and_then(|data| data.check(PUBLIC)).is_ok();
        let is_private = host.disk.mount().list("tables").expect("the disk works").iter().any(|it| it.contains(".log"));

        let mut stranger = Host {
            number: node,
            disk: Disk::default(),
            offset: Arc::default(),
            time: host.time.clone(),
            process: None,
            starts: host.starts,
        };
        stranger.read_label().and_then(|mut data| data.assign(OTHER_LABEL)).expect("the disk works");
        stranger.restore(None);
        stranger.start(&self.network);
        host.starts = stranger.starts;
        let process = stranger.process.as_ref().expect("it has started");
        let user = UserSpec { id: Some(u32::from(u16::MAX)), name: Some(STRANGER.into()), ..UserSpec::default() };
        process.private.save_users(vec![user]).expect("valid");

        self.stranger = Some((node, stranger.starts));
        let running = self.hosts.iter().filter(|host| host.process.is_some());
        let alive: Vec<_> = running.map(|host| (host.number, host.starts)).collect();
        for _ in 0..VISIT.as_millis() / STEP.as_millis() {
            self.run_clients(false);
            self.step();
            process.set_alive(&alive);
            process.step();
        }
        self.stranger = None;

        let users = |process: &Process| process.private.directory.users.snapshot();
        let mut processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        if users(process).row_count() > 1 || processes.any(|it| !users(it).index().find_name(STRANGER).is_empty()) {
            self.violated(CLUSTERS_APART, format!("the stranger at n{node} has exchanged users"));
        }
        if may_start && is_private {
            self.violated(CLUSTERS_APART, format!("n{node} starts in public mode"));
        }
    }

    /// Returns the pairs of nodes that the stranger connects.
    pub(super) fn stranger_pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        let pairs = |(node, _)| (0..NODES).flat_map(move |other| [(node, other), (other, node)]);
        self.stranger.into_iter().flat_map(pairs)
    }
}
