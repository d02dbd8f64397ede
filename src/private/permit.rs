//! An authorized announce, on its way to accounting and to its swarm.

use std::sync::Arc;

use futures_util::future::{OptionFuture, join};
use tidings_accounting::{AccountId, Recorded, Report};
use tidings_protocol::private::{ByteCounters, UserAnnounce, UserClient};
use tidings_protocol::{Announce, Event, TrackerMessage};
use tidings_telemetry::outcome::Reason;

use super::Private;
use crate::access::Refusal;
use crate::router::Unavailable;

/// What to do for an authorized announce.
pub(crate) struct Permit {
    pub(super) private: Arc<Private>,
    /// Whose peer it is.
    pub(super) client: UserClient,
    pub(super) effect: Effect,
    /// What to record, if anything.
    pub(super) entry: Option<(AccountId, Report)>,
}

/// What an announce does to its swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// The peer joins or stays, and gets other peers.
    Join,
    /// The peer is kept out, although its announce succeeds.
    Withhold(Warning),
    /// Like `Withhold`, but the peer may be in the swarm, and is removed.
    Expel(Warning),
    /// The peer leaves, and gets the swarm's counts.
    Leave,
    /// The peer leaves, but may not see the counts.
    LeaveUninformed,
    /// A `stopped` succeeds without reaching the swarm.
    IgnoreStop,
}

/// Why a peer is kept out of a swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Warning {
    Pending,
    Rejected,
    Postponed,
    DownloadSlots,
}

/// The result of an authorized announce.
pub(crate) struct Served<T> {
    /// `None` if the client gets an empty reply.
    pub reply: Option<T>,
    pub tracker_id: Option<String>,
    pub warning: Option<TrackerMessage>,
    /// The least completed count to report, whatever the swarm remembers.
    pub completed: u32,
    /// Why the announce has had less effect than its success suggests.
    pub shortfall: Option<Reason>,
}

impl Effect {
    const fn reaches_swarm(self) -> bool {
        matches!(self, Self::Join | Self::Expel(_) | Self::Leave | Self::LeaveUninformed)
    }

    const fn is_stop(self) -> bool {
        matches!(self, Self::Leave | Self::LeaveUninformed | Self::IgnoreStop)
    }
}

impl Warning {
    const fn message(self) -> TrackerMessage {
        match self {
            Self::Pending => TrackerMessage::Pending,
            Self::Rejected => TrackerMessage::Rejected,
            Self::Postponed => TrackerMessage::Postponed,
            Self::DownloadSlots => TrackerMessage::DownloadSlots,
        }
    }

    const fn reason(self) -> Reason {
        match self {
            Self::Pending | Self::Rejected | Self::Postponed => Reason::Moderation,
            Self::DownloadSlots => Reason::DownloadSlots,
        }
    }
}

impl<T> Served<T> {
    /// Wraps the reply to an announce that needs no permit.
    pub(crate) const fn public(reply: T) -> Self {
        Self { reply: Some(reply), tracker_id: None, warning: None, completed: 0, shortfall: None }
    }
}

impl Permit {
    /// Records the announce and, at the same time, sends it to its swarm with `route`. Also returns the result of
    /// accounting, for traces.
    pub(crate) async fn serve<T, F>(
        self,
        announce: Announce,
        route: impl FnOnce(Announce, Option<Box<UserAnnounce>>) -> F,
    ) -> (Result<Served<T>, Refusal>, Option<Recorded>)
    where
        F: Future<Output = Result<T, Unavailable>>,
    {
        let user = UserAnnounce { client: self.client, counters: self.counters_for_events() };
        let Self { private, effect, entry, .. } = self;
        let time = private.clock.now().wall_seconds();
        let reported = entry.as_ref().map(|(account, report)| (*account, Report { client: None, ..*report }));
        let recording = entry.map(|(account, report)| private.accounting.record_timed(account, report));
        let announce = match effect {
            Effect::Expel(_) => Announce { event: Event::Stopped, ..announce },
            _ => announce,
        };
        let routing = effect.reaches_swarm().then(|| route(announce, Some(Box::new(user))));
        let (recorded, routed) = join(OptionFuture::from(recording), OptionFuture::from(routing)).await;

        let mut served = Served { reply: None, tracker_id: None, warning: None, completed: 0, shortfall: None };
        match recorded.as_ref().map(|recorded| recorded.result).zip(reported.as_ref()) {
            Some((Ok(stamp), (account, report))) => {
                let receipt = report.receipt(stamp, time);
                served.tracker_id = Some(private.tracker_ids.issue(*account, report.stream, &receipt));
            }
            Some((Err(_), _)) if effect.is_stop() => served.shortfall = Some(Reason::StopIgnored),
            Some((Err(unrecorded), _)) => return (Err(unrecorded.into()), recorded),
            None => {}
        }
        match routed {
            Some(Ok(reply)) => served.reply = Some(reply),
            Some(Err(_)) if effect.is_stop() => served.shortfall = Some(Reason::StopIgnored),
            Some(Err(unavailable)) => return (Err(unavailable.into()), recorded),
            None => {}
        }
        match effect {
            Effect::Join | Effect::Leave => served.completed = private.completions(&announce.info_hash),
            Effect::Withhold(warning) | Effect::Expel(warning) => {
                served.reply = None;
                served.warning = Some(warning.message());
                served.shortfall = Some(warning.reason());
            }
            Effect::LeaveUninformed => served.reply = None,
            Effect::IgnoreStop => served.shortfall = Some(Reason::StopIgnored),
        }
        (Ok(served), recorded)
    }

    fn counters_for_events(&self) -> Option<ByteCounters> {
        if !self.private.has_events {
            return None;
        }
        let (_, Report { counters, left, .. }) = self.entry.as_ref()?;
        Some(ByteCounters { uploaded: counters.uploaded, downloaded: counters.downloaded(), left: *left })
    }
}
