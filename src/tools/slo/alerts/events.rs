//! Alerts of the announce event stream. Its metrics are absent unless it is enabled.

use crate::slo::alert::Alert;

pub(crate) fn alerts() -> Vec<Alert> {
    vec![
        Alert::ticket(
            "TidingsEventDeliveryStalled",
            "5m",
            "tidings_announce_events_backlog > 0 and rate(tidings_announce_events_delivered_total[2m]) == 0",
            [
                "{{ $labels.instance }} cannot send announce events to Kafka",
                "Announces continue, and their events wait in the spool until it is full.",
            ],
        ),
        Alert::ticket(
            "TidingsEventsDropped",
            "1m",
            "increase(tidings_announce_events_dropped_total[10m]) > 0",
            [
                "{{ $labels.instance }} has lost announce events: {{ $labels.reason }}",
                "The stream is incomplete. Clients are not affected.",
            ],
        ),
    ]
}
