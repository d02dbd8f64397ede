//! An authorized announce, on its way to accounting and to its swarm.

use std::sync::Arc;

use futures_util::future::{BoxFuture, OptionFuture, join};
use tidings_accounting::{Recorded, Report};
use tidings_common::clock::Uptime;
use tidings_protocol::private::{ByteCounters, UserAnnounce};
use tidings_protocol::{Announce, Event, TrackerMessage};
use tidings_telemetry::outcome::Reason;
use tidings_telemetry::trace::names::span;
use tidings_telemetry::trace::{ErrorType, RequestTrace, Wait};
use tidings_tracker::access::Refusal;
use tidings_tracker::gate::{Exchange, Permit, Served};
use tidings_tracker::router::Router;

use super::Private;
use super::authorize::Decision;

/// The error of a write that was not attempted, because the node is down or has left.
const NOT_CONNECTED: &str = tidings_cluster::link::LinkError::NotConnected.kind();

/// The permit of a user's announce.
pub(crate) struct UserPermit {
    pub private: Arc<Private>,
    pub decision: Decision,
    /// The result of accounting, once the announce has been served.
    pub recorded: Option<Recorded>,
}

/// What an announce does to its swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The peer joins or stays, and gets other peers.
    Join,
    /// The peer is kept out because of moderation, although its announce succeeds with this warning.
    Withhold(TrackerMessage),
    /// Like `Withhold`, but for lack of a download slot. The peer may be in the swarm, and is removed.
    Expel,
    /// The peer leaves, and gets the swarm's counts.
    Leave,
    /// The peer leaves, but may not see the counts.
    LeaveUninformed,
    /// A `stopped` succeeds without reaching the swarm.
    IgnoreStop,
}

impl Effect {
    const fn reaches_swarm(self) -> bool {
        matches!(self, Self::Join | Self::Expel | Self::Leave | Self::LeaveUninformed)
    }

    const fn is_stop(self) -> bool {
        matches!(self, Self::Leave | Self::LeaveUninformed | Self::IgnoreStop)
    }
}

impl Permit for UserPermit {
    fn serve<'a>(
        &'a mut self,
        announce: Announce,
        exchange: &'a mut Exchange,
        router: &'a Router,
    ) -> BoxFuture<'a, Result<Served, Refusal>> {
        Box::pin(self.record_and_route(announce, exchange, router))
    }

    /// Whether a node that is connected has failed to store the announce. One that is down is reported as such.
    fn has_failed(&self) -> bool {
        let Some(timeline) = self.recorded.as_ref().and_then(Recorded::timeline) else { return false };
        timeline
            .writes
            .iter()
            .filter_map(|write| write.error)
            .any(|error| !error.is_declined() && error.label() != NOT_CONNECTED)
    }

    /// Adds the spans of accounting, which ran beside the routing.
    fn add_spans(&self, trace: &mut RequestTrace, dispatched: Uptime) {
        let Some(timeline) = self.recorded.as_ref().and_then(Recorded::timeline) else { return };
        let during = dispatched..timeline.sealed;
        trace.waited(Wait { name: span::ACCOUNTING_BATCH, during, node: None, error: None });
        for write in timeline.writes.iter().filter(|write| write.error.map(ErrorType::label) != Some(NOT_CONNECTED)) {
            trace.waited(Wait {
                name: if write.node.is_some() { span::ACCOUNTING_REPLICATE } else { span::ACCOUNTING_WRITE },
                during: write.during.clone(),
                node: write.node.as_ref().map(ToString::to_string),
                error: write.error,
            });
        }
        trace.steps().restart();
    }
}

impl UserPermit {
    /// Records the announce and, at the same time, sends it to its swarm.
    async fn record_and_route(
        &mut self,
        announce: Announce,
        exchange: &mut Exchange,
        router: &Router,
    ) -> Result<Served, Refusal> {
        let user = UserAnnounce { client: self.decision.client, counters: self.counters_for_events() };
        let private = &self.private;
        let effect = self.decision.effect;
        let entry = self.decision.entry.take();
        let time = private.clock.now().wall_seconds();
        let reported = entry.as_ref().map(|(account, report)| (*account, Report { client: None, ..*report }));
        let recording = entry.map(|(account, report)| private.accounting.record_timed(account, report));
        let announce = match effect {
            Effect::Expel => Announce { event: Event::Stopped, ..announce },
            _ => announce,
        };
        let routing = effect.reaches_swarm().then(|| exchange.route(router, announce, Some(Box::new(user))));
        let (recorded, routed) = join(OptionFuture::from(recording), OptionFuture::from(routing)).await;
        self.recorded = recorded;

        let mut served = Served::default();
        match self.recorded.as_ref().map(|recorded| recorded.result).zip(reported.as_ref()) {
            Some((Ok(stamp), (account, report))) => {
                let receipt = report.receipt(stamp, time);
                served.tracker_id = Some(private.tracker_ids.issue(*account, report.stream, &receipt));
            }
            Some((Err(_), _)) if effect.is_stop() => served.shortfall = Some(Reason::StopIgnored),
            Some((Err(_), _)) => return Err(Refusal::Unrecorded),
            None => {}
        }
        match routed {
            Some(Ok(reply)) => served.reply = Some(reply),
            Some(Err(_)) if effect.is_stop() => served.shortfall = Some(Reason::StopIgnored),
            Some(Err(unavailable)) => return Err(unavailable.into()),
            None => {}
        }
        match effect {
            Effect::Join | Effect::Leave => {}
            Effect::Withhold(warning) => {
                served.warning = Some(warning);
                served.shortfall = Some(Reason::Moderation);
            }
            Effect::Expel => {
                served.reply = None;
                served.warning = Some(TrackerMessage::DownloadSlots);
                served.shortfall = Some(Reason::DownloadSlots);
            }
            Effect::LeaveUninformed => served.reply = None,
            Effect::IgnoreStop => served.shortfall = Some(Reason::StopIgnored),
        }
        Ok(served)
    }

    fn counters_for_events(&self) -> Option<ByteCounters> {
        if !self.private.has_events {
            return None;
        }
        let (_, Report { counters, left, .. }) = self.decision.entry.as_ref()?;
        Some(ByteCounters { uploaded: counters.uploaded, downloaded: counters.downloaded(), left: *left })
    }
}
