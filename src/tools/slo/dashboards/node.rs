//! Per-node resource usage.

use super::panel::{Dashboard, Panel, PanelKind, Query};

const DATA_DIR: &str = "only with node.data_dir";
const TRACES: &str = "only with a trace collector";

pub(crate) fn dashboard() -> Dashboard {
    let mut panels = usage();
    panels.extend(extras());
    Dashboard { id: "nodes", title: "nodes", panels }
}

fn usage() -> Vec<Panel> {
    let lag =
        "histogram_quantile(0.99, sum by (instance, thread, le) (rate(tidings_event_loop_lag_seconds_bucket[5m])))";
    vec![
        Panel::new(
            ["CPU usage", "Cores used by each node."],
            PanelKind::TimeSeries,
            "short",
            vec![Query::new("rate(process_cpu_seconds_total{job=\"tidings\"}[5m])", "{{instance}}")],
        ),
        Panel::new(
            ["Memory", "Resident set size."],
            PanelKind::TimeSeries,
            "bytes",
            vec![Query::new("process_resident_memory_bytes{job=\"tidings\"}", "{{instance}}")],
        ),
        Panel::new(
            ["Event loop lag (p99)", "Delay of timers on each thread. Rises before requests are shed."],
            PanelKind::TimeSeries,
            "s",
            vec![Query::new(lag, "{{instance}} {{thread}}")],
        )
        .thresholds(0.02, 0.1),
        Panel::new(
            ["Requests in flight per owner (maximum)", "Requests are shed at limits.max_in_flight."],
            PanelKind::TimeSeries,
            "short",
            vec![Query::new("max by (instance) (tidings_owner_requests_in_flight)", "{{instance}}")],
        ),
        Panel::new(
            ["UDP receive queue and drops", "The kernel drops datagrams when the queue is full."],
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new(
                    "tidings_udp_receive_queue_bytes / tidings_udp_receive_queue_limit_bytes",
                    "{{instance}} queue utilisation",
                ),
                Query::new("rate(tidings_udp_receive_dropped_total[5m])", "{{instance}} dropped"),
            ],
        ),
        Panel::new(
            ["HTTP connections", "Open connections, and evictions at the limit."],
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("tidings_http_connections", "{{instance}}"),
                Query::new("rate(tidings_http_connections_evicted_total[5m])", "{{instance}} evicted"),
            ],
        ),
        Panel::new(
            ["File descriptors", "Open descriptors of each node."],
            PanelKind::TimeSeries,
            "short",
            vec![Query::new("process_open_fds{job=\"tidings\"}", "{{instance}}")],
        ),
        Panel::new(
            ["Restarts and pauses", "Crashes of owner actors, and stalls of the whole process."],
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("increase(tidings_owner_restarts_total[15m])", "{{instance}} owners"),
                Query::new("increase(tidings_process_pauses_total[15m])", "{{instance}} pauses"),
            ],
        ),
    ]
}

fn extras() -> Vec<Panel> {
    vec![
        Panel::new(
            ["Snapshot age", "Time since the last sync to disk."],
            PanelKind::TimeSeries,
            "s",
            vec![
                Query::new("time() - (tidings_snapshot_last_timestamp_seconds > 0)", "{{instance}}")
                    .empty_because(DATA_DIR),
            ],
        ),
        Panel::new(
            ["Free disk space", "Free share of the data directory's file system."],
            PanelKind::TimeSeries,
            "percentunit",
            vec![
                Query::new("tidings_data_disk_available_bytes / tidings_data_disk_size_bytes", "{{instance}}")
                    .empty_because(DATA_DIR),
            ],
        ),
        Panel::new(
            ["Spans", "Trace spans per second, including dropped ones."],
            PanelKind::TimeSeries,
            "cps",
            vec![
                Query::new("sum by (outcome) (rate(tidings_trace_spans_total[5m]))", "{{outcome}}")
                    .empty_because(TRACES),
            ],
        ),
        Panel::new(
            ["Version", "Number of nodes that run each version."],
            PanelKind::StatusHistory,
            "short",
            vec![Query::new("count by (version) (tidings_build_info)", "{{version}}")],
        ),
    ]
}
