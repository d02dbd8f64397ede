//! The node's [metadata](crate::metadata) tables: their schemas, and their effects on the running node.

pub mod acl;
mod certificate;
mod emergency;
mod joined;
mod plans;
pub mod roster;
pub mod settings;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use tidings_api::AclName;
use tidings_common::clock::Clock;

use self::acl::Acls;
pub use self::certificate::CertificateSchema;
pub use self::emergency::{EmergencyStatus, EmergencyTable, MAX_EMERGENCY};
pub use self::joined::store_joined_lists;
pub use self::plans::PlanError;
pub(crate) use self::plans::PlanTable;
use self::roster::Roster;
use self::settings::SettingsTable;
use crate::access::Access;
use crate::metadata::{Metadata, MetadataError, Table};

/// The replicated tables that every node has.
pub struct Tables {
    pub metadata: Arc<Metadata>,
    pub acls: Acls,
    pub emergency: EmergencyTable,
    pub certificate: Arc<Table<CertificateSchema>>,
    pub plans: PlanTable,
    pub roster: Roster,
    pub settings: Arc<SettingsTable>,
}

impl Tables {
    /// Opens the tables in `dir`, or in memory, like [`Self::open_in`]. `writer` must be a fresh random number.
    ///
    /// # Errors
    /// If the database file is locked or unreadable.
    #[cfg(test)]
    pub fn open(
        dir: Option<&std::path::Path>,
        access: &Arc<Access>,
        clock: &Arc<dyn Clock>,
        writer: u64,
    ) -> Result<Self, MetadataError> {
        Self::open_in(Metadata::new(dir, clock.clone(), writer), access, clock)
    }

    /// Opens the tables in a database, in which the caller may have opened further ones, and keeps `access` up to date.
    ///
    /// # Errors
    /// If the database file is locked or unreadable.
    pub fn open_in(
        mut metadata: Metadata,
        access: &Arc<Access>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, MetadataError> {
        Ok(Self {
            acls: Acls::open(&mut metadata, access)?,
            emergency: EmergencyTable::open(&mut metadata, access.clone(), clock.clone())?,
            certificate: metadata.open_table(|_| {})?,
            plans: PlanTable::open(&mut metadata, clock.clone())?,
            roster: Roster::open(&mut metadata)?,
            settings: Arc::new(SettingsTable::open(&mut metadata, access.clone(), clock.clone())?),
            metadata: Arc::new(metadata),
        })
    }

    /// Whether any access list has ever had an entry on this node, or a setting has been stored.
    pub fn has_lists(&self) -> bool {
        self.metadata.written_tables().any(|name| name == settings::TABLE || name.parse::<AclName>().is_ok())
    }

    /// Whether the tables have never had a row that the nodes would not write again by themselves.
    pub fn is_blank(&self) -> bool {
        self.metadata.written_tables().all(|name| [roster::TABLE, settings::TABLE].contains(&name))
            && self.settings.is_blank()
    }
}
