//! Rules about the outcomes of requests.
//!
//! Clients choose what they send, so a rule about refusals or headers needs a majority of the requests.

use tidings_api::Severity;
use tidings_telemetry::outcome::{Outcome, Reason};

use super::kind::{Kind, Raised};
use crate::admin::load::RequestCounts;

/// Fewer requests than this are not evidence.
const MIN_REQUESTS: u64 = 3;
/// On a quiet tracker, a single client is a majority.
const MANY_REQUESTS: u64 = 30;

/// `recent` covers the last five seconds, so that the conditions of a fault clear with it.
pub(super) fn check(recent: &RequestCounts, minute: &RequestCounts, raised: &mut Raised<'_>) {
    let me = raised.me;
    let failed = recent.with_outcome(Outcome::Failed);
    let valid = failed + recent.with_outcome(Outcome::Ok);
    if failed >= MIN_REQUESTS && failed * 100 >= valid {
        let reason = most_frequent(recent, Outcome::Failed);
        raised.own(Kind::RequestsFailing, format!("{me} failed {failed} of its last {valid} requests{reason}"));
    }
    let stale = recent.get(Reason::Stale);
    if stale > 0 {
        let cause =
            format!("{me} reaches no holder of some partitions, and answered {stale} announces from stale data");
        raised.own(Kind::StaleReplies, cause);
    }

    let served = minute.with_outcome(Outcome::Ok);
    let refused = minute.with_outcome(Outcome::Refused);
    if refused >= MANY_REQUESTS && is_majority(refused, refused + served) {
        let reason = most_frequent(minute, Outcome::Refused);
        let cause = format!("{me} refused {refused} of {} requests in the last minute{reason}", refused + served);
        raised.own(Kind::RequestsRefused, cause);
    }
    let proxied = minute.get(Reason::UntrustedProxy);
    if is_majority(proxied, minute.http_announces) {
        let cause = format!(
            "{proxied} HTTP announces at {me} in the last minute came through a proxy that is not in \
             announce.trusted_proxies, so their peers have the proxy's address"
        );
        raised.own(Kind::UntrustedProxy, cause).severity =
            if proxied < MANY_REQUESTS { Severity::Warning } else { Severity::Error };
    }
    let translated = minute.get(Reason::GatewayAddress);
    if is_majority(translated, served) {
        let cause = format!(
            "{translated} announces at {me} in the last minute came from the address of its gateway: docker-proxy or \
             source NAT hides the clients' addresses"
        );
        raised.own(Kind::GatewayAddress, cause);
    }
}

fn is_majority(part: u64, all: u64) -> bool {
    part >= MIN_REQUESTS && part * 2 > all
}

/// Returns a clause that names the most frequent reason with this outcome.
fn most_frequent(requests: &RequestCounts, outcome: Outcome) -> String {
    let reason = requests.unserved().into_iter().map(|(reason, _)| reason).find(|reason| reason.outcome() == outcome);
    reason.map(|reason| format!(", mostly as {}: {}", reason.label(), reason.explanation())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_share_of_requests_raises_a_condition() {
        let cases: [(Reason, u64, &[&str]); 9] = [
            (Reason::Timeout, 2, &[]),
            (Reason::Timeout, 3, &["requests_failing"]),
            (Reason::Stale, 1, &["stale_replies"]),
            (Reason::DeniedTorrent, 100, &[]),
            (Reason::DeniedTorrent, 101, &["requests_refused"]),
            (Reason::Malformed, 1000, &[]),
            (Reason::UntrustedProxy, 50, &[]),
            (Reason::UntrustedProxy, 51, &["untrusted_proxy"]),
            (Reason::GatewayAddress, 51, &["gateway_address"]),
        ];
        for (reason, count, expected) in cases {
            let mut requests = RequestCounts::default().with(Reason::Served, 100).with(reason, count);
            requests.http_announces = 100;
            let mut raised = Raised::new("eu-1");
            check(&requests, &requests, &mut raised);
            let names: Vec<_> = raised.finish().into_iter().map(|condition| condition.name).collect();
            assert_eq!(names, expected, "{count} {reason:?}");
        }
    }
}
