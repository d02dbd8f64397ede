//! The seam for exporting announces.

use tidings_protocol::private::UserAnnounce;
use tidings_protocol::{Announce, Counts};
use tidings_swarm::{HlcTime, Stamp};
use tidings_telemetry::trace::TraceContext;

/// Receives each announce of this node's clients once, after a holder has applied it.
pub trait AnnounceSink: Send + Sync {
    /// Takes all of `announces`, and leaves the vector empty. It is called once per batch, and must not wait for I/O.
    fn append(&self, announces: &mut Vec<ExportedAnnounce>);
}

/// An announce that a holder has applied.
#[derive(Clone, Debug)]
pub struct ExportedAnnounce {
    /// The announce.
    pub announce: Announce,
    /// The logical time of the announce, which tells it from others of the same peer.
    pub time: HlcTime,
    /// When it was applied, in milliseconds since the Unix epoch.
    pub wall_millis: u64,
    /// The stamp of the peer's record; `None` if the peer was not stored.
    pub stamp: Option<Stamp>,
    /// The swarm after the announce.
    pub counts: Counts,
    /// Present in private mode.
    pub user: Option<Box<UserAnnounce>>,
    /// Present if the announce is traced.
    pub trace: Option<TraceContext>,
}
