//! Locates differences by recursively comparing the checksums of ranges of stamps.

use std::time::Duration;

use futures_util::future::join;
use tidings_cluster::rpc::{PullReply, PullRequest, Selection, Window};
use tidings_common::faults;
use tidings_swarm::{Checksum, EPOCH_MILLIS};

use super::{LocalCopy, Pull, PullError, PullKind, RemoteCopy, Response, digest};

/// Parts into which a differing window is split. Two levels reach single epochs with the default TTL.
const FAN_OUT: u64 = 32;

/// Up to this many records, reconciling all of them is quicker than further round trips.
const MAX_SMALL_RECORDS: u64 = 512;

/// How a difference is told from deltas in flight.
struct Sampling {
    interval: Duration,
    /// A difference is real once this many further samples show it unchanged.
    repeats: u32,
    /// A difference that keeps changing for this many samples is treated as real.
    max_samples: u32,
}

impl Sampling {
    fn of(kind: PullKind) -> Self {
        let (millis, repeats, max_samples) = match kind {
            // The partition is not served meanwhile. The interval covers two flushes of deltas within a region.
            PullKind::Handoff => (50, 1, 8),
            PullKind::Urgent { .. } => (500, 1, 8),
            // Outlasts retransmissions, which delay deltas by up to 2 s before they count as a backlog.
            PullKind::Regular { .. } => (500, 5, 24),
        };
        Self { interval: Duration::from_millis(millis), repeats, max_samples }
    }
}

/// The differing checksums of the two copies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sides {
    pub ours: Checksum,
    pub theirs: Checksum,
    /// Consecutive earlier samples that showed the same difference.
    repeats: u32,
    /// The difference has lasted too long to be in flight.
    stable: bool,
}

impl Sides {
    fn differing(ours: Checksum, theirs: Checksum) -> Option<Self> {
        (ours != theirs).then_some(Self { ours, theirs, repeats: 0, stable: false })
    }

    /// Whether the copies can share so few records that fetching all costs less than a sketch of the difference.
    pub(super) fn is_lopsided(&self) -> bool {
        self.ours.count().min(self.theirs.count()) <= self.ours.count().abs_diff(self.theirs.count()) / 4
    }

    fn follow(&mut self, before: &Self, sampling: &Sampling) {
        if self.ours - self.theirs == before.ours - before.theirs {
            self.repeats = before.repeats + 1;
            self.stable = self.repeats >= sampling.repeats;
        }
    }
}

/// The parts in which two copies differ.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// In ascending order.
    pub records: Vec<(Window, Sides)>,
    completed: Option<Sides>,
    /// Number of nonzero completed counts in the remote copy.
    remote_counts: u32,
    /// Number of remote records in the compared windows, whether or not they differ.
    remote_records: u64,
    /// See [`Response::backlogged`].
    pub backlogged: bool,
}

impl Comparison {
    fn sides(&self) -> impl Iterator<Item = &Sides> {
        self.records.iter().map(|(_, sides)| sides).chain(&self.completed)
    }

    pub(super) fn windows(&self) -> Vec<Window> {
        self.records.iter().map(|(window, _)| *window).collect()
    }

    pub(super) fn is_equal(&self) -> bool {
        self.sides().next().is_none()
    }

    pub(super) fn is_small(&self) -> bool {
        self.remote_records <= MAX_SMALL_RECORDS
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.sides().any(|sides| sides.stable)
    }

    /// Whether the local copy has records that the remote copy lacks.
    pub(super) fn is_ahead(&self) -> bool {
        self.records.iter().any(|(_, sides)| sides.stable && sides.ours.count() >= sides.theirs.count())
    }

    /// Selects the differing windows in which the local copy has records, and its completed counts if they differ.
    pub(super) fn surplus(&self) -> Selection {
        let windows = self.records.iter().filter(|(_, sides)| sides.ours.count() > 0).map(|(window, _)| *window);
        let has_other_counts = self.completed.is_some_and(|sides| sides.ours.count() > 0);
        Selection { buckets: u64::MAX, windows: windows.collect(), completed: has_other_counts.then_some(Window::ALL) }
    }

    /// Returns a lower bound on the number of differing items.
    pub(super) fn min_differences(&self) -> usize {
        self.sides().map(|sides| sides.ours.count().abs_diff(sides.theirs.count()).max(1) as usize).sum()
    }

    /// Returns the number of items in a fetch of the differing windows and the completed counts.
    pub(super) fn remote_items(&self) -> usize {
        self.records.iter().map(|(_, sides)| sides.theirs.count() as usize).sum::<usize>() + self.remote_counts as usize
    }
}

impl<R: RemoteCopy, L: LocalCopy> Pull<'_, R, L> {
    /// Narrows `windows` down to differing windows that are lopsided or a single epoch long, unless they are small.
    /// Also compares the completed counts if `completed` is set.
    pub(super) async fn locate(&self, windows: Vec<Window>, completed: bool) -> Result<Comparison, PullError> {
        let mut sample = self.sample(windows, completed).await?;
        if sample.is_small() {
            return Ok(sample);
        }
        let mut records = Vec::new();
        let remote_records = sample.remote_records;
        loop {
            let mut windows = Vec::new();
            for &(window, sides) in &sample.records {
                match split(window, self.settled) {
                    parts if parts.len() > 1 && !sides.is_lopsided() => windows.extend(parts),
                    _ => records.push((window, sides)),
                }
            }
            if windows.is_empty() {
                records.sort_unstable_by_key(|(window, _)| *window);
                return Ok(Comparison { records, remote_records, ..sample });
            }
            sample = self.sample(windows, sample.completed.is_some()).await?;
        }
    }

    /// Samples a difference until it vanishes or proves stable.
    ///
    /// An announce removes the peer's previous record from its epoch, so even old epochs differ while deltas are in
    /// flight. A window is in sync once any sample finds it equal.
    pub(super) async fn confirm(&self, mut comparison: Comparison) -> Result<Comparison, PullError> {
        let sampling = Sampling::of(self.kind);
        for _ in 0..sampling.max_samples {
            if comparison.is_equal() || comparison.is_confirmed() || faults::DIGEST_UNSTABLE.is_on() {
                break;
            }
            self.local.pause(sampling.interval).await;
            let mut next = self.sample(comparison.windows(), comparison.completed.is_some()).await?;
            for (window, sides) in &mut next.records {
                if let Ok(at) = comparison.records.binary_search_by_key(window, |(window, _)| *window) {
                    sides.follow(&comparison.records[at].1, &sampling);
                }
            }
            if let (Some(sides), Some(before)) = (&mut next.completed, &comparison.completed) {
                sides.follow(before, &sampling);
            }
            comparison = next;
        }
        Ok(comparison)
    }

    async fn sample(&self, windows: Vec<Window>, with_completed: bool) -> Result<Comparison, PullError> {
        let request = self.remote.call(PullRequest::Digest(windows.clone()));
        let (response, ours) = join(request, digest::read(self.local, windows.clone())).await;
        let Response { reply, backlogged } = response?;
        let (ours, our_completed) = ours?;
        // Once records have been merged, the pull has to finish, so that the rest of the region learns of them.
        if backlogged && self.kind != PullKind::Handoff && self.report.bytes == 0 {
            return Err(PullError::Backlogged);
        }
        let PullReply::Digest { records: theirs, completed } = reply else { return Err(PullError::Malformed) };
        if theirs.len() != windows.len() {
            return Err(PullError::Malformed);
        }
        let remote_records = theirs.iter().map(|checksum| u64::from(checksum.count())).sum();
        let sides = ours.into_iter().zip(theirs).map(|(ours, theirs)| Sides::differing(ours, theirs));
        Ok(Comparison {
            records: windows.into_iter().zip(sides).filter_map(|(window, sides)| Some((window, sides?))).collect(),
            completed: Sides::differing(our_completed, completed).filter(|_| with_completed),
            remote_counts: completed.count(),
            remote_records,
            backlogged,
        })
    }
}

/// Splits `window` at epoch boundaries. What lies before or after `settled` stays in one part.
fn split(window: Window, settled: Window) -> Vec<Window> {
    let [from, to] = [settled.from, settled.to].map(|bound| bound.clamp(window.from, window.to));
    let step = (to - from).div_ceil(FAN_OUT).max(1).next_multiple_of(EPOCH_MILLIS);
    let mut bounds = vec![window.from];
    bounds.extend((from..to).step_by(step as usize).chain([to, window.to]));
    bounds.dedup();
    bounds.windows(2).map(|pair| Window { from: pair[0], to: pair[1] }).collect()
}
