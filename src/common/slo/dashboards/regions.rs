//! Latency and loss by region and by vantage point.

use super::panel::{Dashboard, Kind, Panel, Query};

/// Adds the region of each sample, which has no such label itself.
const WITH_REGION: &str = "* on (job, instance) group_left (region) tidings_node_info";
const PROBER: &str = "only with a prober";

pub fn dashboard() -> Dashboard {
    let buckets = format!("rate(tidings_announce_duration_seconds_bucket[5m]) {WITH_REGION}");
    let slow = format!("histogram_quantile(0.95, sum by (region, le) ({buckets}))");
    let drops = format!(
        "sum by (region) (rate(tidings_udp_receive_dropped_total[5m]) {WITH_REGION})\n\
         / (sum by (region) (rate(tidings_udp_receive_dropped_total[5m]) {WITH_REGION})\n   \
         + sum by (region) (rate(tidings_requests_total{{transport=\"udp\"}}[5m]) {WITH_REGION}))"
    );
    let rate = format!("sum by (region) (rate(tidings_requests_total{{action=\"announce\"}}[5m]) {WITH_REGION})");
    let panels = vec![
        Panel::new("Latency of announces by region (95 %)", Kind::Rows, "s", vec![Query::new(slow, "{{region}}")])
            .limits(0.1, 0.25),
        Panel::new(
            "Datagrams dropped by the kernel, by region",
            Kind::Rows,
            "percentunit",
            vec![Query::new(drops, "{{region}}")],
        )
        .limits(0.001, 0.01),
        Panel::new(
            "Loss of probes, by vantage point and target",
            Kind::Rows,
            "percentunit",
            vec![
                Query::new(
                    "1 - avg by (vantage, target) (avg_over_time(tidings_probe_success[5m]))",
                    "{{vantage}} to {{target}}",
                )
                .empty_because(PROBER),
            ],
        )
        .limits(0.01, 0.05),
        Panel::new(
            "Latency of probes' announces, by vantage point and target",
            Kind::Rows,
            "s",
            vec![
                Query::new(
                    "max by (vantage, target) (tidings_probe_phase_duration_seconds{phase=\"announce\"})",
                    "{{vantage}} to {{target}}",
                )
                .empty_because(PROBER),
            ],
        )
        .limits(0.1, 0.25),
        Panel::new(
            "All announces by duration",
            Kind::Heat,
            "short",
            vec![Query::new("sum by (le) (increase(tidings_announce_duration_seconds_bucket[1m]))", "{{le}}")],
        ),
        Panel::new("Announces by region", Kind::Lines, "reqps", vec![Query::new(rate, "{{region}}")]),
    ];
    Dashboard { id: "regions", title: "regions", panels }
}
