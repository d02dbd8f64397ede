//! State shared by all connections of a node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tidings_common::clock::Clock;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::connection::CloseReason;
use super::limits::LinkLimits;
use super::net::Net;
use super::security::{IdentityProof, Security};
use crate::NodeId;
use crate::rpc::Hello;

pub(super) struct Shared {
    pub(super) hello: Hello,
    /// Every change triggers re-verification of established connections.
    pub(super) security: watch::Sender<Security>,
    pub(super) limits: LinkLimits,
    pub(super) net: Arc<dyn Net>,
    /// Permits for extra outbound connections. Separate, so that pulls cannot starve replication.
    pub(super) extra_bulk: Semaphore,
    pub(super) extra_deltas: Semaphore,
    /// Limits log lines about members.
    pub(super) log_limiter: LogLimiter,
    /// Separate, so that unauthenticated sources cannot fill the table and suppress log lines about members.
    pub(super) unauthenticated_log_limiter: LogLimiter,
}

/// Interval for re-verifying established connections, whose certificates may expire.
const REVERIFY_INTERVAL: Duration = Duration::from_secs(60);

/// Grace period before a revoked node is disconnected, during which only its deltas are accepted. Until the CRL has
/// reached all nodes, some still forward announces to it, and the peers it acknowledges must reach its replicas.
const REVOKED_GRACE: Duration = Duration::from_secs(2);

impl Shared {
    /// Resolves when the remote certificate becomes invalid. On revocation, calls `on_revoked` immediately and resolves
    /// after [`REVOKED_GRACE`].
    pub(super) async fn wait_until_invalid(
        &self,
        certificate: Option<&CertificateDer<'_>>,
        node: &NodeId,
        on_revoked: impl FnOnce(),
    ) -> CloseReason {
        let mut security = self.security.subscribe();
        loop {
            let identity = security.borrow_and_update().identify(certificate, node);
            match identity {
                IdentityProof::Proven => {}
                IdentityProof::Unproven => return CloseReason::Unproven,
                IdentityProof::Revoked => {
                    on_revoked();
                    sleep(REVOKED_GRACE).await;
                    return CloseReason::Revoked;
                }
            }
            // `changed` cannot fail, because `self` owns the sender.
            let _ = timeout(REVERIFY_INTERVAL, security.changed()).await;
        }
    }
}

/// Logs at most once a minute about the same subject.
pub(super) struct LogLimiter {
    clock: Arc<dyn Clock>,
    /// When each subject was last logged.
    logged: Mutex<HashMap<String, Duration>>,
}

impl LogLimiter {
    const INTERVAL: Duration = Duration::from_secs(60);
    /// Enough for both directions of every member. New subjects are not logged while the table is full.
    const MAX_SUBJECTS: usize = 2048;

    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, logged: Mutex::default() }
    }

    /// Whether this subject may be logged now.
    pub(super) fn allows(&self, subject: String) -> bool {
        let now = self.clock.uptime();
        let mut logged = self.logged.lock();
        logged.retain(|_, at| now.saturating_sub(*at) < Self::INTERVAL);
        if logged.contains_key(&subject) || logged.len() >= Self::MAX_SUBJECTS {
            return false;
        }
        logged.insert(subject, now);
        true
    }
}
