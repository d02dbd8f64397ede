//! Private mode: authentication and authorization of clients, and the hand-over of their announces to accounting.
//!
//! It runs after [admission](crate::access), on the node that receives a request. Nothing here logs or keeps a
//! credential.

mod authenticate;
mod denial;
mod explain;
mod manage;
mod permit;
mod site;
#[cfg(test)]
mod tests;
mod tokens;
mod tracker_id;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tidings_accounting::Accounting;
use tidings_common::clock::Clock;
use tidings_config as config;
use tidings_protocol::InfoHash;

pub use self::authenticate::ClientCertificate;
pub(crate) use self::authenticate::Credential;
pub(crate) use self::denial::Denial;
pub use self::manage::ManageError;
pub(crate) use self::permit::{Permit, PrivateAnnounce, Refusal, Served};
pub use self::site::{Site, SiteMetrics, SiteRequest};
pub use self::tokens::fuzz_token;
pub use self::tracker_id::TrackerIds;
use crate::access::Access;
use crate::metadata::MetadataService;
use crate::tables::directory::Directory;
use crate::tables::roster;

/// Number of wrong credentials that are remembered, so that repeating one does not count as another guess.
const REMEMBERED_GUESSES: usize = 4096;

/// The state of private mode, shared by all threads.
pub struct Private {
    pub directory: Directory,
    pub accounting: Arc<Accounting>,
    /// Set once a site adapter runs on this node.
    pub site: OnceLock<Site>,
    /// Set on a clustered node.
    pub metadata: OnceLock<MetadataService>,
    settings: config::Private,
    has_events: bool,
    access: Arc<Access>,
    clock: Arc<dyn Clock>,
    tracker_ids: TrackerIds,
    guesses: Box<[AtomicU64]>,
    /// Unknown torrents that known users have announced, for the site.
    unregistered: Mutex<BTreeSet<(u32, InfoHash)>>,
    /// Serializes the read-modify-write cycles of the admin API.
    editing: Mutex<()>,
}

impl Private {
    /// `cluster_key` must be secret and the same on all nodes.
    pub fn new(
        settings: &config::Settings,
        directory: Directory,
        accounting: Arc<Accounting>,
        access: Arc<Access>,
        clock: Arc<dyn Clock>,
        cluster_key: &[u8; 16],
    ) -> Self {
        Self {
            directory,
            accounting,
            site: OnceLock::new(),
            metadata: OnceLock::new(),
            settings: settings.private.clone(),
            has_events: settings.events.enabled,
            access,
            clock,
            tracker_ids: TrackerIds::new(cluster_key),
            guesses: (0..REMEMBERED_GUESSES).map(|_| AtomicU64::new(0)).collect(),
            unregistered: Mutex::default(),
            editing: Mutex::default(),
        }
    }

    /// Whether this node is still fetching the users and torrents from another.
    pub fn is_loading(&self) -> bool {
        self.metadata.get().is_some_and(|metadata| metadata.is_loading(|table| table != roster::TABLE))
    }

    /// Tools delete torrents that a tracker calls unregistered, so a node that is still loading must not say so.
    fn unless_loading(&self, denial: Denial) -> Denial {
        if self.is_loading() { Denial::Loading } else { denial }
    }

    fn unix_seconds(&self) -> u64 {
        self.clock.now().wall_millis / 1000
    }
}
