//! Joining a cluster with a token, and automatic certificate renewal.
//!
//! The issuer is the node that has the CA. A client connects to it with TLS 1.3, authenticates it by the CA's pin, and
//! exchanges one line of JSON in each direction. A joining node authenticates with the secret of a token, and a member
//! with its certificate. Announces and replication never depend on the issuer.

mod client;
#[cfg(test)]
mod frozen;
mod message;
mod renewal;
mod revocation;
mod schedule;
mod server;

use std::sync::Arc;

pub use client::{ClientError, join};
pub use message::JoinToken;
pub(crate) use revocation::{LISTS_FILE, RevocationMark, SavedLists};
pub(crate) use schedule::fingerprints;
use tidings_admin::Context;
use tidings_tracker::workers::Workers;
use tokio::net::TcpListener;

/// Starts the workers that the node's settings ask for. `listener` is bound to `cluster.join_listen`.
pub(crate) fn start(context: &Arc<Context>, listener: Option<TcpListener>) -> Workers {
    let workers = context.workers.group();
    let settings = Arc::new(context.settings.clone());
    if let (Some(listener), Some(cluster), Some(dir)) = (listener, &context.cluster, &settings.cluster.authority_dir) {
        let issuer = server::Issuer {
            dir: dir.clone(),
            settings: settings.clone(),
            label: context.label,
            status: cluster.status.clone(),
            tables: context.tables.clone(),
            verifier: cluster.verifier.clone(),
            clock: context.clock.clone(),
        };
        workers.spawn("issuer", (Arc::new(issuer), Arc::new(listener)), |(issuer, listener)| issuer.serve(listener));
    }
    if let Some(cluster) = &context.cluster {
        let state = (settings.clone(), cluster.membership.clone());
        workers.spawn("referrals", state, |(settings, membership)| renewal::ask_for_members(settings, membership));
    }
    if settings.cluster.authority_dir.is_some() || settings.cluster.issuer.is_some() {
        workers.spawn("certificate-renewal", context.clone(), renewal::run);
    }
    workers
}
