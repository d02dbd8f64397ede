//! Joining a cluster with a token, and automatic certificate renewal.
//!
//! The issuer is the node that has the CA. A client connects to it with TLS 1.3, authenticates it by the CA's pin, and
//! exchanges one line of JSON in each direction. A joining node authenticates with the secret of a token, and a member
//! with its certificate. Announces and replication never depend on the issuer.

mod client;
mod message;
mod renewal;
mod seeds;
mod server;
mod token;

use std::io;
use std::sync::Arc;

pub use client::{ClientError, join};
pub use seeds::add_remembered_seeds;
use tidings_config::Settings;
use tidings_tracker::workers::Workers;
pub use token::JoinToken;
use tokio::net::TcpListener;

use crate::server::Node;

/// Settings that a joining node copies from the issuer.
pub const CLUSTER_WIDE_SETTINGS: [&str; 13] = [
    "announce.interval",
    "announce.min_interval",
    "announce.peer_ttl",
    "cluster.ack",
    "cluster.certificate_validity",
    "cluster.name",
    "cluster.partitions",
    "cluster.replicas_per_region",
    "private.download_factor",
    "private.enabled",
    "private.max_token_lifetime",
    "private.token_key_rotation",
    "private.upload_factor",
];

/// Binds `cluster.join_listen`, if it is set.
pub async fn bind(settings: &Settings) -> io::Result<Option<TcpListener>> {
    let Some(addr) = settings.cluster.join_listen else { return Ok(None) };
    TcpListener::bind(addr).await.map(Some)
}

/// Starts the workers that the node's settings ask for. They stop when the result is dropped.
pub fn start(node: &Node, listener: Option<TcpListener>) -> Workers {
    let context = node.context();
    let (workers, settings) = (context.workers.group(), Arc::new(context.settings.clone()));
    if let (Some(listener), Some(cluster), Some(dir)) = (listener, &context.cluster, &settings.cluster.authority_dir) {
        let issuer = server::Issuer { dir: dir.clone(), settings: settings.clone(), status: cluster.status.clone() };
        workers.spawn("issuer", (Arc::new(issuer), Arc::new(listener)), |(issuer, listener)| issuer.serve(listener));
    }
    if let (Some(file), Some(cluster)) = (seeds::file(&settings), &context.cluster) {
        let state = (file, settings.clone(), cluster.status.clone());
        workers.spawn("seeds", state, |(file, settings, status)| seeds::remember(file, settings, status));
    }
    if settings.cluster.authority_dir.is_some() || settings.cluster.issuer.is_some() {
        workers.spawn("certificate-renewal", settings, renewal::run);
    }
    workers
}
