//! Aggregate swarm and peer statistics. Per-swarm labels would have unbounded cardinality.

use super::panel::{Dashboard, Panel, PanelKind, Query};

pub(crate) fn dashboard() -> Dashboard {
    let scrapes = "sum(rate(tidings_requests_total{action=\"scrape\",outcome=\"ok\"}[5m]))\n\
                   / sum(rate(tidings_requests_total{action=\"scrape\"}[5m]))";
    let rejected = "sum by (instance) (rate(tidings_peers_rejected_total[5m]))\n\
                   + sum by (instance) (rate(tidings_host_peers_rejected_total[5m]))";
    let full = "sum by (instance) (tidings_swarms) / on (instance) tidings_swarms_limit";
    let peers = "(sum by (instance) (tidings_peers) + sum by (instance) (tidings_tombstones)) \
                 / on (instance) tidings_peers_limit";
    let invalid = "sum by (transport, outcome) \
                   (rate(tidings_requests_total{outcome=~\"malformed|invalid|bad_connection_id|discarded\"}[5m]))";
    let panels = vec![
        Panel::new(
            ["Swarms by node", "Stored swarms, including replicas."],
            PanelKind::TimeSeries,
            "short",
            vec![Query::new("sum by (instance) (tidings_swarms)", "{{instance}}")],
        ),
        Panel::new(
            ["Peers by role", "Stored peers, counted once for each copy."],
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("sum by (role) (tidings_peers)", "{{role}}"),
                Query::new("sum(tidings_tombstones)", "stopped"),
            ],
        ),
        Panel::new(
            ["Announces", "Successful announces per second."],
            PanelKind::TimeSeries,
            "reqps",
            vec![Query::new(
                "sum by (transport, family) (rate(tidings_requests_total{action=\"announce\",outcome=\"ok\"}[5m]))",
                "{{transport}} {{family}}",
            )],
        ),
        Panel::new(
            ["Scrape success rate", "Share of scrapes that were answered."],
            PanelKind::TimeSeries,
            "percentunit",
            vec![Query::new(scrapes, "success")],
        ),
        Panel::new(
            ["Peers expired", "Peers removed because they stopped announcing."],
            PanelKind::TimeSeries,
            "cps",
            vec![Query::new("sum by (instance) (rate(tidings_records_expired_total[5m]))", "{{instance}}")],
        ),
        Panel::new(
            ["Peers rejected", "New peers that were not stored because of a limit."],
            PanelKind::TimeSeries,
            "cps",
            vec![Query::new(rejected, "{{instance}}")],
        )
        .thresholds(0.001, 1.0),
        Panel::new(
            ["Store utilisation", "Usage of limits.max_swarms and limits.max_peers."],
            PanelKind::TimeSeries,
            "percentunit",
            vec![Query::new(full, "swarms of {{instance}}"), Query::new(peers, "peers of {{instance}}")],
        )
        .thresholds(0.8, 0.95),
        Panel::new(
            ["Invalid requests", "Malformed or unauthenticated requests per second."],
            PanelKind::TimeSeries,
            "reqps",
            vec![Query::new(invalid, "{{transport}} {{outcome}}")],
        ),
    ];
    Dashboard { id: "swarms", title: "swarms", panels }
}
