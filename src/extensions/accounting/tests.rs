//! What the tests of this crate share.

use std::sync::Arc;
use std::time::Duration;

use tidings_cluster::link::Links;
use tidings_common::clock::Clock;
use tidings_protocol::Event;

use super::*;

/// Checkpoints follow each other without a pause.
pub(crate) const OPTIONS: Options =
    Options { checkpoint_interval: Duration::ZERO, max_unsettled: 1000, batch_delay: Duration::from_millis(3) };

pub(crate) fn report(event: Event, uploaded: u64, echo: Option<Observation>) -> Report {
    Report { stream: 1, event, counters: Counters::new(uploaded, 0, 0), echo, ..Report::default() }
}

pub(crate) fn plain(uploaded: u64) -> Report {
    report(Event::None, uploaded, None)
}

/// Returns the receipt of an announce with this stamp.
pub(crate) fn receipt(stamp: LedgerTime) -> Observation {
    plain(0).receipt(stamp, 0)
}

pub(crate) async fn start(
    storage: Storage,
    options: Options,
    clock: Arc<dyn Clock>,
    links: Option<Arc<Links>>,
) -> Arc<Accounting> {
    let observer = Box::new(|_: &[Entry]| {});
    let parts = LedgerParts { storage, options, clock, links, process: 0, profile: Profile::default(), observer };
    Accounting::start(parts).await.unwrap()
}
