//! The table of objectives.

use crate::config::Slo;

/// A promise to users, measured by what the nodes count.
#[derive(Clone, Debug)]
pub struct Objective {
    /// The value of the label `slo`.
    pub id: &'static str,
    /// The name of its alerts.
    pub alert: &'static str,
    /// The share of events that must be good, over 30 days.
    pub share: f64,
    /// The promise in one sentence.
    pub promise: String,
    /// Bad events per second, over five minutes, in PromQL.
    pub bad: String,
    /// All events per second, over five minutes, in PromQL.
    pub total: String,
}

/// Answered within the region of the node that was asked.
const REGION: &str = r#"source=~"owner|replica""#;
/// Answered by a node of another region, because no holder in this region could be reached.
const CROSS_REGION: &str = r#"source="remote_region""#;

pub fn objectives(slo: &Slo) -> [Objective; 4] {
    let dropped = [rate("tidings_udp_receive_dropped_total"), rate("tidings_udp_replies_dropped_total")].join("\n+ ");
    let unanswered = rate(r#"tidings_requests_total{outcome=~"shed|late|unavailable"}"#);
    let answered = rate(r#"tidings_requests_total{action="announce",outcome="ok"}"#);
    let wrong = [
        rate(r#"tidings_requests_total{outcome="bad_proxy"}"#),
        rate("tidings_stale_answers_total"),
        rate("tidings_http_connection_panics_total"),
    ];
    [
        Objective {
            id: "availability",
            alert: "TidingsAvailability",
            share: slo.availability,
            promise: format!("{} of requests are answered", percent(slo.availability)),
            bad: format!("{unanswered}\n+ {dropped}"),
            total: format!("{answered}\n+ {unanswered}\n+ {dropped}"),
        },
        Objective {
            id: "correctness",
            alert: "TidingsCorrectness",
            share: slo.correctness,
            promise: format!("{} of announces are answered right", percent(slo.correctness)),
            bad: wrong.join("\n+ "),
            total: format!("{answered}\n+ {}", wrong[0]),
        },
        latency("latency_region", "TidingsLatencyRegion", slo.latency, REGION, slo.latency_region, "within the region"),
        latency(
            "latency_cross_region",
            "TidingsLatencyCrossRegion",
            slo.latency,
            CROSS_REGION,
            slo.latency_cross_region,
            "by another region",
        ),
    ]
}

fn latency(
    id: &'static str,
    alert: &'static str,
    share: f64,
    source: &str,
    millis: u32,
    by: &'static str,
) -> Objective {
    let total = rate(&format!("tidings_announce_duration_seconds_count{{{source}}}"));
    let in_time = rate(&format!("tidings_announce_duration_seconds_bucket{{{source},{}}}", le(millis)));
    Objective {
        id,
        alert,
        share,
        promise: format!("{} of announces that are answered {by} take at most {millis} ms", percent(share)),
        bad: format!("{total}\n- {in_time}"),
        total,
    }
}

/// Per second over five minutes and all nodes; 0 if there are no samples.
fn rate(selector: &str) -> String {
    format!("(sum(rate({selector}[5m])) or vector(0))")
}

/// The matcher of a bucket. Prometheus 3 writes whole numbers with a fraction, earlier ones do not.
fn le(millis: u32) -> String {
    let seconds = f64::from(millis) / 1000.0;
    if millis.is_multiple_of(1000) { format!("le=~\"{seconds}|{seconds}.0\"") } else { format!("le=\"{seconds}\"") }
}

fn percent(share: f64) -> String {
    format!("{} %", decimal(share * 100.0))
}

/// Without the noise of binary fractions.
pub(super) fn decimal(number: f64) -> String {
    let text = format!("{number:.6}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::LATENCY_BOUNDS;
    use crate::telemetry::histogram::BOUNDS_MICROS;

    #[test]
    fn every_bound_of_a_latency_objective_is_a_bound_of_the_histogram() {
        for millis in LATENCY_BOUNDS {
            assert!(BOUNDS_MICROS.contains(&(u64::from(millis) * 1000)), "{millis} ms");
        }
        assert_eq!([le(100), le(250), le(1000)], [r#"le="0.1""#, r#"le="0.25""#, r#"le=~"1|1.0""#]);
    }

    #[test]
    fn promises_are_those_of_the_settings() {
        let promises = objectives(&Slo::default()).map(|objective| objective.promise);
        assert_eq!(
            promises,
            [
                "99.95 % of requests are answered",
                "99.9 % of announces are answered right",
                "95 % of announces that are answered within the region take at most 100 ms",
                "95 % of announces that are answered by another region take at most 250 ms",
            ]
        );
    }
}
