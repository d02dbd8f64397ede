//! What a node reports about itself.

use super::left::LEFT;
use crate::config::Settings;
use crate::slo::alert::Alert;

pub fn alerts(settings: &Settings) -> Vec<Alert> {
    let mut alerts = load();
    alerts.extend(resources(settings));
    alerts
}

fn load() -> Vec<Alert> {
    let drops = "sum by (instance) (rate(tidings_udp_receive_dropped_total[5m]))\n  \
                 + sum by (instance) (rate(tidings_udp_replies_dropped_total[5m])) > 1";
    let lag = "histogram_quantile(0.99, sum by (instance, thread, le) (rate(tidings_event_loop_lag_seconds_bucket[5m]))) > 0.1";
    // If the others see a node down, another alert covers it; if it is leaving or has left, there is nothing to report.
    let left = format!("last_over_time(tidings_node_info[3h])\n  and on (node) {LEFT} == 1");
    let not_scraped = format!(
        "up{{job=\"tidings\"}} == 0\n\
         unless on () sum(tidings_cluster_members{{state=~\"down|leaving\"}}) > 0\n\
         unless on (instance) (\n  {left}\n)\n\
         unless on () absent(up{{job=\"tidings\"}} == 1)"
    );
    let crashed = "increase(tidings_owner_restarts_total[15m]) > 0\n\
                   or increase(tidings_http_connection_panics_total[15m]) > 0\n\
                   or increase(tidings_gossip_restarts_total[15m]) > 0";
    vec![
        Alert::ticket(
            "TidingsNotScraped",
            "10m",
            not_scraped,
            [
                "{{ $labels.instance }} cannot be scraped, but the other nodes do not see it down",
                "Its metrics are missing, and so are its alerts.",
            ],
        ),
        Alert::ticket(
            "TidingsShedding",
            "5m",
            "sum by (instance) (rate(tidings_requests_shed_total[5m])) > 1",
            [
                "{{ $labels.instance }} drops requests because its owners are at their limit",
                "It gets more than it can handle; clients ask again, or another tracker.",
            ],
        ),
        Alert::ticket(
            "TidingsKernelDrops",
            "5m",
            drops,
            [
                "The kernel of {{ $labels.instance }} drops datagrams",
                "Clients get no answer and ask again after 15 seconds.",
            ],
        ),
        Alert::ticket(
            "TidingsEventLoopLag",
            "10m",
            lag,
            [
                "The thread {{ $labels.thread }} of {{ $labels.instance }} runs more than 0.1 s late",
                "All announces of that thread wait.",
            ],
        ),
        Alert::ticket(
            "TidingsCrashed",
            "0s",
            crashed,
            [
                "A part of {{ $labels.instance }} has failed and was restarted",
                "This is a bug. Some announces got no answer; please report it with the log.",
            ],
        ),
        Alert::ticket(
            "TidingsTracesDropped",
            "15m",
            "sum by (instance) (increase(tidings_trace_spans_total{outcome=~\"queue_full|failed\"}[15m])) > 0",
            ["{{ $labels.instance }} loses traces", "Users notice nothing; what was slow cannot be looked at later."],
        ),
    ]
}

fn resources(settings: &Settings) -> Vec<Alert> {
    // Writing a snapshot may take as long as the interval, and the first one begins an interval after the start.
    let oldest = settings.node.snapshot_interval.saturating_mul(5).max(600);
    // The time of the last snapshot is 0 until there is one.
    let snapshot = format!(
        "time() - tidings_snapshot_last_timestamp_seconds > {oldest}\nand time() - process_start_time_seconds > {oldest}"
    );
    let disk = "tidings_data_disk_available_bytes / tidings_data_disk_size_bytes < 0.1";
    vec![
        Alert::ticket(
            "TidingsSnapshotTooOld",
            "10m",
            snapshot,
            [
                "{{ $labels.instance }} has written no snapshot for too long",
                "If it stops now, it starts with old peers, or without any.",
            ],
        ),
        Alert::ticket(
            "TidingsDiskNearlyFull",
            "5m",
            disk,
            [
                "Less than 10 % of the disk of {{ $labels.instance }} is free",
                "Without room no snapshot can be written. Announces are not affected.",
            ],
        ),
        Alert::page(
            "TidingsFull",
            "5m",
            "tidings_limit_reached == 1",
            [
                "{{ $labels.instance }} stores no new {{ $labels.limit }}",
                "New peers get answers, but are not returned to others.",
            ],
        ),
        Alert::ticket(
            "TidingsHttpConnectionsFull",
            "10m",
            "tidings_http_connections / tidings_http_connections_limit > 0.9",
            [
                "{{ $labels.instance }} has nearly as many HTTP connections as it may",
                "New connections close those that are idle; if none is idle, they are refused.",
            ],
        ),
        Alert::ticket(
            "TidingsDescriptors",
            "10m",
            "process_open_fds{job=\"tidings\"} / process_max_fds{job=\"tidings\"} > 0.9",
            [
                "{{ $labels.instance }} has nearly as many files and sockets open as it may",
                "Without descriptors it accepts no connections.",
            ],
        ),
    ]
}
