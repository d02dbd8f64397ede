//! What the operator can see of a running node of a private tracker.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidings_accounting::{AccountId, LedgerTime, Totals};
use tidings_api::BackupPage;
use tidings_private::Private;
use tidings_tracker::lifecycle::Phase;
use tidings_tracker::metadata::{TableCursor, TablePart};
use tokio::task::JoinHandle;

use crate::sim::{Running, plan};

pub(super) type AllTotals = BTreeMap<AccountId, Totals>;

pub(super) struct Process {
    pub private: Arc<Private>,
    pub running: Running,
}

/// The contents of a backup.
pub(super) struct Backup {
    pub tables: Vec<TablePart>,
    pub accounts: Vec<BackupPage>,
}

impl Process {
    pub(super) fn reaches(&self, node: usize) -> bool {
        self.running.remote(&plan::name(node)).is_some_and(|(link, _)| link.is_routable())
    }

    /// Whether `tidings status` would report no error about the data or a missing node.
    pub(super) fn is_green(&self) -> bool {
        let private = &self.private;
        let view = self.running.view();
        let me = &self.running.member.settings.node.id;
        let members = view.members.borrow().clone();
        let alive = members.0.iter().filter(|it| it.alive && it.id.as_str() != me).map(|it| it.id.clone());
        self.running.member.lifecycle.borrow().status().phase == Phase::Serving
            && private.shortfalls().is_empty()
            && !private.is_loading()
            && private.accounting.metrics().journal_disk.error().is_none()
            && private.accounting.metrics().checkpoint_disk.error().is_none()
            && private
                .expected_nodes()
                .chain(alive)
                .all(|node| view.links.link(&node).is_some_and(|it| it.is_routable()))
    }

    /// Yields `None` if it finds damage.
    pub(super) fn totals(&self) -> JoinHandle<Option<AllTotals>> {
        let accounting = self.private.accounting.clone();
        self.running.runtime.spawn(async move {
            let mut totals = BTreeMap::new();
            let mut next = Some(AccountId::default());
            while let Some(from) = next {
                let page = accounting.page(from..=AccountId::MAX, LedgerTime::ZERO).await.ok()?;
                totals.extend(page.accounts.into_iter().map(|(id, account)| (id, account.totals)));
                next = page.next;
            }
            Some(totals)
        })
    }

    /// Yields `None` if it finds damage.
    pub(super) fn backup(&self) -> JoinHandle<Option<Backup>> {
        let metadata = self.running.member.tables.metadata.clone();
        let accounting = self.private.accounting.clone();
        self.running.runtime.spawn(async move {
            let mut backup = Backup { tables: Vec::new(), accounts: Vec::new() };
            let mut cursor = Some(TableCursor::default());
            while let Some(at) = cursor {
                let part = metadata.backup_part(&at).ok()?;
                cursor = part.next.clone();
                backup.tables.push(part);
            }
            let mut next = Some(AccountId::default());
            while let Some(from) = next {
                let page = accounting.backup_page(from).await.ok()?;
                next = page.next;
                backup.accounts.push(page);
            }
            Some(backup)
        })
    }
}
