//! Latency and loss by region and by vantage point.

use super::panel::{Dashboard, Panel, PanelKind, Query};

/// Joins the `region` label from `tidings_node_info`.
const WITH_REGION: &str = "* on (job, instance) group_left (region) tidings_node_info";
const PROBER: &str = "only with a prober";

pub(crate) fn dashboard() -> Dashboard {
    let buckets = format!("rate(tidings_announce_duration_seconds_bucket[5m]) {WITH_REGION}");
    let slow = format!("histogram_quantile(0.95, sum by (region, le) ({buckets}))");
    let drops = format!(
        "sum by (region) (rate(tidings_udp_receive_dropped_total[5m]) {WITH_REGION})\n\
         / (sum by (region) (rate(tidings_udp_receive_dropped_total[5m]) {WITH_REGION})\n   \
         + sum by (region) (rate(tidings_requests_total{{transport=\"udp\"}}[5m]) {WITH_REGION}))"
    );
    let rate = format!("sum by (region) (rate(tidings_requests_total{{action=\"announce\"}}[5m]) {WITH_REGION})");
    let panels = vec![
        Panel::new(
            ["Announce latency by region (p95)", "Time from receipt to reply, by receiving region."],
            PanelKind::StatusHistory,
            "s",
            vec![Query::new(slow, "{{region}}")],
        )
        .thresholds(0.1, 0.25),
        Panel::new(
            ["Kernel UDP drops by region", "Share of datagrams lost to full receive buffers."],
            PanelKind::StatusHistory,
            "percentunit",
            vec![Query::new(drops, "{{region}}")],
        )
        .thresholds(0.001, 0.01),
        Panel::new(
            ["Probe loss by vantage point and target", "Share of black-box probes that failed."],
            PanelKind::StatusHistory,
            "percentunit",
            vec![
                Query::new(
                    "1 - avg by (vantage, target) (avg_over_time(tidings_probe_success[5m]))",
                    "{{vantage}} to {{target}}",
                )
                .empty_because(PROBER),
            ],
        )
        .thresholds(0.01, 0.05),
        Panel::new(
            ["Probe announce latency by vantage point and target", "Round trip of an announce, including the network."],
            PanelKind::StatusHistory,
            "s",
            vec![
                Query::new(
                    "max by (vantage, target) (tidings_probe_phase_duration_seconds{phase=\"announce\"})",
                    "{{vantage}} to {{target}}",
                )
                .empty_because(PROBER),
            ],
        )
        .thresholds(0.1, 0.25),
        Panel::new(
            ["Announce latency distribution", "Announces per minute in each latency bucket."],
            PanelKind::Heatmap,
            "short",
            vec![Query::new("sum by (le) (increase(tidings_announce_duration_seconds_bucket[1m]))", "{{le}}")],
        ),
        Panel::new(
            ["Announces by region", "Announces per second, by receiving region."],
            PanelKind::TimeSeries,
            "reqps",
            vec![Query::new(rate, "{{region}}")],
        ),
    ];
    Dashboard { id: "regions", title: "regions", panels }
}
