//! Alerts on black-box probe results.

use super::LEFT;
use crate::slo::alert::Alert;

/// Returns the name and expression of a recording rule that is 1 for a target if every node that served it in the last
/// three hours has left gracefully.
pub(crate) fn drained() -> (&'static str, String) {
    let nodes = "last_over_time(tidings_probe_node_info[3h])";
    ("tidings:probe_target_drained", format!("min by (target) (\n  {nodes}\n  * on (node) group_left () {LEFT}\n)"))
}

pub(crate) fn alerts() -> Vec<Alert> {
    let in_service = "unless on (target) max_over_time(tidings:probe_target_drained[20m]) == 1";
    let probes = "count_over_time(tidings_probe_success[15m])";
    let passed = "sum_over_time(tidings_probe_success[15m])";
    // Among fewer than a hundred probes, a single failure would be more than 1 %.
    let loss = format!(
        "sum({probes} - {passed} {in_service})\n  / sum({probes} {in_service}) > 0.01\n\
         and sum({probes} {in_service}) >= 100"
    );
    // Three probes, one every 30 seconds.
    let failing = format!(
        "sum_over_time(tidings_probe_success[90s]) == 0\n\
         and count_over_time(tidings_probe_success[90s]) >= 3\n{in_service}"
    );
    let wrong = "sum by (vantage, module, target, reason) \
                 (count_over_time(tidings_probe_failure{reason=~\"malformed|transaction_id|\
                 wrong_kind|interval|counts|unexpected_peer|wrong_address|missing_peer|\
                 not_replicated\"}[15m])) >= 2";
    let expiry = "min by (target) (tidings_probe_certificate_expiry_timestamp_seconds) - time()";
    // A short-lived certificate is renewed with a third of its lifetime left, which can be less than two days.
    let expires_within = |days: u32, fraction: u32| {
        let lifetime = "max by (target) (tidings_probe_certificate_lifetime_seconds)";
        format!("{expiry} < {days} * 86400\nunless {expiry}\n  > {lifetime} / {fraction}")
    };
    vec![
        Alert::page(
            "TidingsProbeLoss",
            "1m",
            loss,
            ["More than 1% of probes are failing", "Announces are being lost, possibly before they reach a node."],
        ),
        Alert::page(
            "TidingsProbeFailing",
            "0s",
            failing,
            [
                "{{ $labels.target }} has failed three probes in a row from {{ $labels.vantage }}",
                "Clients near this vantage point, or all clients of the target, get no response.",
            ],
        ),
        Alert::page(
            "TidingsProbeInvalidResponse",
            "0s",
            wrong,
            [
                "{{ $labels.target }} is returning invalid responses: {{ $labels.reason }}",
                "Responses violate the protocol or contain the wrong peers. Clients may reject the tracker.",
            ],
        ),
        Alert::ticket(
            "TidingsProberDown",
            "5m",
            "up{job=\"tidings-probe\"} == 0",
            ["Prober {{ $labels.instance }} cannot be scraped", "This vantage point is not being monitored."],
        ),
        Alert::ticket(
            "TidingsHttpsCertificateExpiring",
            "15m",
            expires_within(14, 4),
            [
                "The HTTPS certificate of {{ $labels.target }} expires within 14 days",
                "After expiry, HTTPS announces fail.",
            ],
        ),
        Alert::page(
            "TidingsHttpsCertificateExpiring",
            "15m",
            expires_within(2, 8),
            [
                "The HTTPS certificate of {{ $labels.target }} expires within two days, or has expired",
                "After expiry, HTTPS announces fail.",
            ],
        ),
    ]
}
