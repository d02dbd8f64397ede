//! What all links of a node share.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::connection::End;
use super::limits::LinkLimits;
use super::net::Net;
use super::security::{IdentityProof, Security};
use crate::NodeId;
use crate::rpc::Hello;
use tidings_common::clock::Clock;

/// What all links of a node share.
pub(super) struct Shared {
    pub(super) hello: Hello,
    /// Changes when open connections have to be verified again.
    pub(super) security: watch::Sender<Security>,
    pub(super) limits: LinkLimits,
    pub(super) net: Arc<dyn Net>,
    /// For lines about members.
    pub(super) log_limiter: LogLimiter,
    /// For lines about strangers. There may be enough of them to fill this table, which must not silence lines about members.
    pub(super) stranger_limiter: LogLimiter,
}

/// How often the certificates of open connections are verified again; they may have expired.
const VERIFY_EVERY: Duration = Duration::from_secs(60);

/// How long the open connections of a revoked node stay. Until gossip has brought the list to all nodes, some still
/// send it their clients' announces: what it acknowledges has to reach its replicas, or those peers would be lost.
/// Meanwhile only deltas are accepted from it.
const REVOKED_GRACE: Duration = Duration::from_secs(2);

impl Shared {
    /// Returns once the certificate of a connected node no longer proves its identity. Calls `on_revoked` as soon as it
    /// is revoked, and returns after [`REVOKED_GRACE`].
    pub(super) async fn unproven(
        &self,
        certificate: Option<&CertificateDer<'_>>,
        node: &NodeId,
        on_revoked: impl FnOnce(),
    ) -> End {
        let mut security = self.security.subscribe();
        loop {
            let identity = security.borrow_and_update().identify(certificate, node);
            match identity {
                IdentityProof::Proven => {}
                IdentityProof::Unproven => return End::Unproven,
                IdentityProof::Revoked => {
                    on_revoked();
                    sleep(REVOKED_GRACE).await;
                    return End::Revoked;
                }
            }
            // Returns when the configuration changes or after some time. It cannot fail, as `self` has the sender.
            let _ = timeout(VERIFY_EVERY, security.changed()).await;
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
    const PAUSE: Duration = Duration::from_secs(60);
    /// Subjects that are remembered: all members, to and from each. Others are not logged while the table is full.
    const MAX_SUBJECTS: usize = 2048;

    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, logged: Mutex::default() }
    }

    /// Whether this subject may be logged now.
    pub(super) fn allows(&self, subject: String) -> bool {
        let now = self.clock.uptime();
        let mut logged = self.logged.lock();
        logged.retain(|_, at| now.saturating_sub(*at) < Self::PAUSE);
        if logged.contains_key(&subject) || logged.len() >= Self::MAX_SUBJECTS {
            return false;
        }
        logged.insert(subject, now);
        true
    }
}
