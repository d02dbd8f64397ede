//! Metrics of private mode.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tidings_accounting::Metrics;
use tidings_telemetry::exposition::Exposition;
use tidings_telemetry::metrics as metric;

use crate::{Private, SiteMetrics};

pub(super) fn gather(out: &mut Exposition, private: &Private) {
    let sample = |(label, count): (&'static str, &AtomicU64)| ([label], count.load(Relaxed) as f64);
    let Metrics { replicated, local, unrecorded, late, flagged, overflows, repaired, storage_errors, .. } =
        private.accounting.metrics();
    let outcomes = [("replicated", replicated), ("local", local), ("unrecorded", unrecorded)];
    out.by_label(&metric::ACCOUNTING_ANNOUNCES, outcomes.map(sample));
    out.by_label(
        &metric::ACCOUNTING_ANOMALIES,
        [("flagged", flagged), ("late", late), ("overflow", overflows)].map(sample),
    );
    out.single(&metric::ACCOUNTING_REPAIRED, repaired.load(Relaxed) as f64);
    out.single(&metric::ACCOUNTING_STORAGE_ERRORS, storage_errors.load(Relaxed) as f64);
    out.single(&metric::ACCOUNTING_UNSETTLED, private.accounting.unsettled_len() as f64);
    if private.directory.has_site() {
        out.single(&metric::UNIT3D_UNWRITTEN_AGE, private.unwritten_age().as_secs_f64());
    }
    if let Some(site) = private.site.get() {
        let SiteMetrics { is_writer, written, orphaned, rejected, errors } = &*site.metrics;
        out.single(&metric::UNIT3D_WRITER, f64::from(u8::from(is_writer.load(Relaxed))));
        let outcomes = [("written", written), ("orphaned", orphaned), ("rejected", rejected)];
        out.by_label(&metric::UNIT3D_ACCOUNTS, outcomes.map(sample));
        out.single(&metric::UNIT3D_ERRORS, errors.load(Relaxed) as f64);
    }
}
