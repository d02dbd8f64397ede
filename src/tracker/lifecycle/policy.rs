//! What each kind of tracker prefers when it cannot be sure of its data.

use tidings_config::Settings;

/// The side on which a node errs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Favour {
    Answering,
    Safety,
}

/// The choices in which trackers differ. All favour answering over complete swarms, because peers announce again.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Without its lists, a node either answers with the entries that it has, or refuses all clients.
    pub(super) lists: Favour,
    /// A silent seed either has nothing, or may have the users, totals and the latest revocations.
    pub(super) seeds: Favour,
    /// Whether a node notes in the roster that it has stopped cleanly. The ledger waits for a node that has not.
    pub records_stops: bool,
}

impl Policy {
    pub(super) const OPEN: Self = Self { lists: Favour::Answering, seeds: Favour::Answering, records_stops: false };
    pub(super) const PRIVATE: Self = Self { lists: Favour::Safety, seeds: Favour::Safety, records_stops: true };

    /// Returns the policy of a node that is not closed.
    pub const fn of(settings: &Settings) -> Self {
        if settings.private.enabled { Self::PRIVATE } else { Self::OPEN }
    }

    /// Returns the policy of the same node while it serves only listed torrents.
    pub const fn closed(self) -> Self {
        Self { lists: Favour::Safety, ..self }
    }
}
