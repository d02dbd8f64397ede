//! Joining a cluster with a token, and automatic certificate renewal.
//!
//! The issuer is the node that has the CA. A client connects to it with TLS 1.3, authenticates it by the CA's pin, and
//! exchanges one line of JSON in each direction. A joining node authenticates with the secret of a token, and a member
//! with its certificate. Announces and replication never depend on the issuer.
//!
//! Joining has its own port, so that the RPC port can stay closed to hosts without a certificate. There is only one
//! issuer, because certificates are revoked by serial number, and several issuers would each know only some of the
//! numbers.

mod client;
#[cfg(test)]
mod frozen;
mod message;
mod renewal;
mod revocation;
mod server;

use std::sync::Arc;

pub use client::{ClientError, join};
pub use message::JoinToken;
pub(crate) use renewal::fingerprints;
pub(crate) use revocation::{LISTS_FILE, RevocationMark, SavedLists};
use tidings_common::identity::Label;
use tidings_diagnosis::setup::Setup;
use tidings_tracker::member::LocalMember;
use tidings_tracker::workers::Workers;
use tokio::net::TcpListener;

/// Starts the workers that the node's settings ask for. `listener` is bound to `cluster.join_listen`.
pub(crate) fn start(
    local: &Arc<LocalMember>,
    setup: &Arc<Setup>,
    label: Label,
    listener: Option<TcpListener>,
) -> Workers {
    let workers = local.workers.group();
    let settings = &local.settings;
    if let (Some(listener), Some(cluster), Some(dir)) = (listener, &local.cluster, &settings.cluster.authority_dir) {
        let issuer = server::Issuer { dir: dir.clone(), label, local: local.clone(), view: cluster.clone() };
        workers.spawn("issuer", (Arc::new(issuer), Arc::new(listener)), |(issuer, listener)| issuer.serve(listener));
    }
    if let Some(cluster) = &local.cluster {
        let state = (local.clone(), cluster.membership.clone());
        workers.spawn("referrals", state, |(local, membership)| renewal::ask_for_members(local, membership));
    }
    if settings.cluster.authority_dir.is_some() || settings.cluster.issuer.is_some() {
        workers
            .spawn("certificate-renewal", (local.clone(), setup.clone()), |(local, setup)| renewal::run(local, setup));
    }
    workers
}
