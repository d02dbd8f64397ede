//! The seams through which optional features appear in the admin API, the console, the metrics and the health checks.

use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::http::Uri;
use maud::Markup;
use tidings_api::{AccountId, BackupPage, WebTorrentSummary};
use tidings_cluster::NodeId;
use tidings_protocol::{Counts, InfoHash};
use tidings_telemetry::exposition::Exposition;
use tidings_telemetry::outcome::Reason;

use crate::api::ApiError;
use crate::health::Raised;
use crate::{AdminState, Context};

/// An optional feature that runs on this node.
pub trait Feature: Send + Sync {
    /// Adds the feature's metrics to each response of `/metrics`.
    fn metrics(&self, out: &mut Exposition);

    /// Raises the feature's health conditions, without waiting for anything. There are none by default.
    ///
    /// If the process `is_starved` of CPU time, its timings say nothing about the disk or other nodes.
    fn check(&self, _context: &Context, _is_starved: bool, _raised: &mut Raised<'_>) {}

    /// Returns the feature's routes below `/api/v1`, when the admin server starts. There are none by default.
    fn routes(self: Arc<Self>) -> Router<Arc<AdminState>> {
        Router::new()
    }
}

/// The users and accounts of a private tracker, as far as lookups, backups and membership depend on them.
#[async_trait]
pub trait Users: Feature {
    /// Returns the ID and the name of the user who has this ID or name.
    fn find(&self, user: &str) -> Option<(u32, String)>;

    /// Returns what restricts a user, or `None` if they may download.
    fn user_verdict(&self, user: u32) -> Option<Reason>;

    /// Returns why a torrent's peers are withheld from all users, or from `user`.
    fn torrent_verdicts(&self, info_hash: &InfoHash, user: Option<u32>) -> Vec<Reason>;

    /// Returns the registered torrents, each with the number of users who had completed it at the last checkpoint.
    fn torrents(&self) -> Vec<(InfoHash, u32)>;

    fn is_registered(&self, info_hash: &InfoHash) -> bool;

    /// Renders the content of the console's page of users, which was requested as `uri`.
    async fn console_page(&self, uri: &Uri) -> Markup;

    /// Returns true if this node has had all users, torrents and totals at some time.
    fn is_complete(&self) -> bool;

    /// Returns the number of damaged files of the ledger that were found since the start.
    fn damaged_files(&self) -> u64;

    /// Waits briefly for this node to have the announces that the others have recorded.
    ///
    /// # Errors
    /// [`ApiError::CatchingUp`] if it still lacks some.
    async fn wait_until_caught_up(&self) -> Result<(), ApiError>;

    /// Reads a page of accounts, beginning at `from`.
    ///
    /// # Errors
    /// If the accounts are unreadable, damaged or incomplete.
    async fn backup_page(&self, from: AccountId) -> Result<BackupPage, ApiError>;

    /// Returns true if `node` is known to have handed over its copy, and has not run since.
    fn has_handed_over(&self, node: &NodeId) -> bool;
}

/// The swarms of WebTorrent, which are separate from those of UDP and HTTP clients.
#[async_trait]
pub trait WebRtcSwarms: Feature {
    /// Returns the totals of this node's sockets and of the swarms that it owns, without waiting for an actor.
    fn summary(&self) -> WebTorrentSummary;

    /// Asks the owner of a torrent's WebRTC swarm for its counts.
    async fn swarm_status(&self, info_hash: InfoHash) -> SwarmStatus;
}

/// What a node knows about the WebRTC swarm of a torrent.
pub struct SwarmStatus {
    pub owner: NodeId,
    /// `None` if the owner did not respond.
    pub counts: Option<Counts>,
}
