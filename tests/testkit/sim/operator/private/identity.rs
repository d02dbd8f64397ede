//! The labels of the simulated disks: strangers, and restores that do not finish.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tidings_api::UserSpec;
use tidings_common::identity::{Claim, ClusterId, DataLabel, IdentityError, Label, Mode, ModeSettings, Origin};
use tidings_common::volume::Volume;
use tidings_tracker::metadata::TableRestore;

use tidings_common::clock::Clock;
use tidings_node::server::features::PrivateFiles;
use tidings_tracker::access::{Access, Emergency, FileLists};
use tidings_tracker::metadata::Metadata;
use tidings_tracker::tables::Tables;

use super::process::{Backup, Process};
use super::{CLUSTERS_APART, NODES, Operator, RESTORED_WHOLE, TURN};
use crate::sim::disk::Condition;
use crate::sim::{SimClock, node};

const LABEL: Label = Label { id: node::CLUSTER, mode: Mode::Private };
const OTHER_LABEL: Label = Label { id: ClusterId(8), ..LABEL };
const PRIVATE: ModeSettings = ModeSettings { mode: Mode::Private, convert_to: None };
const PUBLIC: ModeSettings = ModeSettings { mode: Mode::Public, convert_to: None };
/// A user that only the other cluster has.
const STRANGER: &str = "stranger";
/// Long enough for two nodes of one cluster to exchange their tables.
const VISIT: Duration = Duration::from_secs(3);
/// About the number of writes in a restore.
const RESTORE_WRITES: u32 = 24;

impl Operator<'_> {
    fn read_label(&self, node: usize) -> Result<DataLabel, IdentityError> {
        self.disk(node).set_condition(Condition::Working);
        DataLabel::read(self.disk(node).mount())
    }

    /// Opens the files on a volume as the commands for a stopped node do.
    fn open(&self, volume: Arc<dyn Volume>) -> Result<(Tables, Box<dyn PrivateFiles>), Box<dyn Error>> {
        let settings = node::settings(&self.world);
        let clock: Arc<dyn Clock> = Arc::new(SimClock::new(&self.world, Arc::default()));
        let access = Arc::new(Access::new(FileLists::default(), &settings, 0, Arc::new(Emergency::new(&settings))));
        let metadata = Metadata::on_volume(volume, clock.clone(), self.world.now().as_millis());
        let (tables, files) = node::features(&self.world.plan).open_tables(metadata, &access, &clock)?;
        Ok((tables, files.expect("the tracker is private")))
    }

    /// Does what `tidings cluster restore` does with the backup.
    pub(super) fn restore_backup(&self, node: usize, backup: &Backup) -> Result<(), Box<dyn Error>> {
        let mut data = self.read_label(node)?;
        data.begin_restore(PRIVATE, LABEL, Origin::SameCluster)?;
        self.merge(backup, data.open()?)?;
        Ok(data.finish_restore()?)
    }

    fn merge(&self, backup: &Backup, volume: Arc<dyn Volume>) -> Result<(), Box<dyn Error>> {
        let (tables, mut files) = self.open(volume)?;
        let mut restore = TableRestore::default();
        for part in &backup.tables {
            restore.add(&tables.metadata, part)?;
        }
        for page in &backup.accounts {
            files.restore(page)?;
        }
        Ok(tables.metadata.mark_complete()?)
    }

    /// Does what `tidings cluster restore --accept-loss` does.
    pub(super) fn accept_loss(&self, node: usize) -> Result<(), Box<dyn Error>> {
        let (_, volume) = self.read_label(node)?.claim(PRIVATE, Claim::Member(LABEL.id))?;
        let (tables, mut files) = self.open(volume)?;
        files.accept_loss()?;
        Ok(tables.metadata.mark_complete()?)
    }

    /// Cuts the power during a restore, tries to start the node, and repeats the restore.
    pub(super) fn interrupt_restore(&mut self, node: usize) {
        self.simulation.kill(node);
        let backup = self.backup.as_ref().expect("there is a backup");
        let mut data = self.read_label(node).expect("the disk works");
        self.disk(node).lose_power_after(self.random.random_range(0..RESTORE_WRITES), &mut self.random);
        let volume = data.begin_restore(PRIVATE, LABEL, Origin::SameCluster).and_then(|_| data.open());
        let is_partial = volume.is_ok_and(|volume| self.merge(backup, volume).is_err());
        if !is_partial {
            // Whether the power lasts or not, the node has all of the backup or nothing.
            let _ = data.finish_restore();
        }
        self.disk(node).keep_power();
        let check = self.read_label(node).and_then(|data| data.check(PRIVATE));
        if is_partial && !matches!(check, Err(IdentityError::UnfinishedRestore { .. })) {
            self.world.violated(RESTORED_WHOLE, format!("n{node} starts with {check:?}"));
        }
        self.restore(node);
    }

    /// Tries to start a node that is down in public mode. Then runs another cluster's node in its place for a while.
    pub(super) fn start_stranger(&mut self, node: usize) {
        let may_start = self.read_label(node).and_then(|data| data.check(PUBLIC)).is_ok();
        let is_private =
            self.disk(node).mount().list("tables").expect("the disk works").iter().any(|it| it.contains(".log"));
        if may_start && is_private {
            self.world.violated(CLUSTERS_APART, format!("n{node} starts in public mode"));
        }

        let own_disk = self.world.node(node, |state| std::mem::take(&mut state.disk));
        self.read_label(node).and_then(|mut data| data.assign(OTHER_LABEL)).expect("the disk works");
        self.accept_loss(node).expect("the disk works");
        self.stranger = Some(node);
        self.simulation.start(node);
        self.step();
        let stranger = self.world.running(node).and_then(|it| it.private()).expect("it has started");
        let user = UserSpec { id: Some(u32::from(u16::MAX)), name: Some(STRANGER.into()), ..UserSpec::default() };
        stranger.save_users(vec![user]).expect("valid");
        for _ in 0..VISIT.as_millis() / TURN.as_millis() {
            self.run_clients(false);
            self.step();
        }

        let knows_stranger =
            |it: Process| !it.private.directory.users.snapshot().index().find_name(STRANGER).is_empty();
        if stranger.directory.users.snapshot().row_count() > 1
            || (0..NODES).filter_map(|it| self.process(it)).any(knows_stranger)
        {
            self.world.violated(CLUSTERS_APART, format!("the stranger at n{node} has exchanged users"));
        }
        self.simulation.kill(node);
        self.world.node(node, |state| state.disk = own_disk);
        self.stranger = None;
    }
}
