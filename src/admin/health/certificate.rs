//! The rule about this node's cluster certificate.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidings_api::Severity;
use tidings_pki::DAY;

use super::kind::{Kind, Raised};
use crate::context::{ClusterView, Context};

/// Remaining validity below which a certificate from an offline CA is reported.
const OFFLINE_WARNING: Duration = Duration::from_hours(30 * 24);

pub(super) fn check(context: &Context, view: &ClusterView, raised: &mut Raised<'_>) {
    let Some(expires) = &view.certificate_expires else { return };
    let me = raised.me;
    let cluster = &context.settings.cluster;
    let now = Duration::from_millis(context.clock.now().wall_millis);
    let left = Duration::from_secs(expires.load(Relaxed)).saturating_sub(now);
    let is_renewed = cluster.issuer.is_some() || cluster.authority_dir.is_some();
    let Some(severity) = severity(left, is_renewed.then_some(cluster.certificate_validity)) else { return };
    let state =
        if left.is_zero() { "has expired".into() } else { format!("expires in {} d", left.as_secs() / DAY.as_secs()) };
    let remedy = match &cluster.issuer {
        Some(_) if left.is_zero() => "join again with `tidings cluster join`".into(),
        Some(issuer) => format!("the issuer at {issuer} has not renewed it"),
        None => "run `tidings cluster keys renew`".into(),
    };
    raised.own(Kind::CertificateExpiring, format!("the certificate of {me} {state}: {remedy}")).severity = severity;
}

/// `validity` is given if the certificate should have been renewed automatically after a tenth of it.
fn severity(left: Duration, validity: Option<Duration>) -> Option<Severity> {
    let warning = validity.map_or(OFFLINE_WARNING, |validity| validity * 7 / 10);
    let error = validity.map_or(Duration::ZERO, |validity| validity / 10);
    if left <= error { Some(Severity::Error) } else { (left < warning).then_some(Severity::Warning) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overdue_renewal_is_reported_long_before_the_expiry() {
        let renewed = [328, 165, 30].map(|days| severity(DAY * days, Some(DAY * 365)));
        let offline = [165, 29, 0].map(|days| severity(DAY * days, None));
        assert_eq!([renewed, offline], [[None, Some(Severity::Warning), Some(Severity::Error)]; 2]);
    }
}
