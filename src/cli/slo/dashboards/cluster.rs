//! Members, partitions, replication and repairs.

use super::panel::{Dashboard, Panel, PanelKind, Query};

pub(crate) fn dashboard() -> Dashboard {
    let mut panels = members();
    panels.extend(data());
    Dashboard { id: "cluster", title: "cluster", panels }
}

fn members() -> Vec<Panel> {
    vec![
        Panel::new(
            "Members up (minimum)",
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("min(tidings_cluster_members{state=\"up\"})", "up"),
                Query::new("max by (state) (tidings_cluster_members{state!=\"up\"})", "{{state}}"),
            ],
        ),
        Panel::new(
            "Gossip liveness (0 = down)",
            PanelKind::StatusHistory,
            "short",
            vec![Query::new("min by (node) (tidings_cluster_node_alive)", "{{node}}")],
        ),
        Panel::new(
            "Partitions",
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("tidings_cluster_partitions{role=\"owned\"}", "{{instance}} owned"),
                Query::new("tidings_cluster_partitions{role=\"held\"}", "{{instance}} held"),
            ],
        ),
        Panel::new(
            "Under-replicated partitions and handoffs",
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("max(tidings_cluster_under_replicated_partitions)", "under-replicated"),
                Query::new("sum(tidings_cluster_handoffs_in_progress)", "handoffs in progress"),
            ],
        )
        .thresholds(1.0, 100.0),
        Panel::new(
            "RPC links down",
            PanelKind::TimeSeries,
            "short",
            vec![Query::new(
                "count by (instance) (tidings_rpc_link_up == 0) or 0 * sum by (instance) (tidings_rpc_link_up)",
                "{{instance}}",
            )],
        ),
        Panel::new(
            "RPC timeouts and rejections",
            PanelKind::TimeSeries,
            "reqps",
            vec![
                Query::new("sum by (node) (rate(tidings_rpc_timeouts_total[5m]))", "{{node}} timeouts"),
                Query::new("sum by (node) (rate(tidings_rpc_rejected_total[5m]))", "{{node}} rejected"),
            ],
        ),
        Panel::new(
            "Clock skew",
            PanelKind::TimeSeries,
            "s",
            vec![Query::new("max by (node) (abs(tidings_cluster_clock_skew_seconds))", "{{node}}")],
        )
        .thresholds(10.0, 30.0),
        Panel::new(
            "Node certificate expiry",
            PanelKind::TimeSeries,
            "d",
            vec![Query::new("(tidings_cluster_certificate_expiry_timestamp_seconds - time()) / 86400", "{{instance}}")],
        ),
    ]
}

fn data() -> Vec<Panel> {
    vec![
        Panel::new(
            "Forwarded announces",
            PanelKind::TimeSeries,
            "reqps",
            vec![Query::new("sum by (route) (rate(tidings_routed_announces_total[5m]))", "{{route}}")],
        ),
        Panel::new(
            "Replication lag",
            PanelKind::TimeSeries,
            "s",
            vec![Query::new("max by (node) (tidings_replication_lag_seconds)", "to {{node}}")],
        )
        .thresholds(5.0, 10.0),
        Panel::new(
            "Replication queue size",
            PanelKind::TimeSeries,
            "bytes",
            vec![Query::new("sum by (node) (tidings_replication_queue_bytes)", "for {{node}}")],
        ),
        Panel::new(
            "Replicated records",
            PanelKind::TimeSeries,
            "cps",
            vec![
                Query::new("sum by (node) (rate(tidings_replication_delivered_records_total[5m]))", "to {{node}}"),
                Query::new(
                    "sum by (node) (rate(tidings_replication_dropped_records_total[5m]))",
                    "dropped for {{node}}",
                ),
            ],
        ),
        Panel::new(
            "Pulls",
            PanelKind::TimeSeries,
            "cps",
            vec![
                Query::new("sum by (purpose) (rate(tidings_cluster_pulls_total[5m]))", "{{purpose}}"),
                Query::new("sum(rate(tidings_cluster_digest_mismatches_total[5m]))", "digest mismatches"),
                Query::new("sum(rate(tidings_cluster_failovers_total[5m]))", "failovers"),
            ],
        ),
        Panel::new(
            "Records pulled",
            PanelKind::TimeSeries,
            "cps",
            vec![Query::new("sum by (purpose) (rate(tidings_cluster_pulled_records_total[5m]))", "{{purpose}}")],
        ),
        Panel::new(
            "Gossip",
            PanelKind::TimeSeries,
            "pps",
            vec![Query::new("sum by (outcome) (rate(tidings_gossip_datagrams_total[5m]))", "{{outcome}}")],
        ),
        Panel::new(
            "RPC traffic",
            PanelKind::TimeSeries,
            "Bps",
            vec![Query::new(
                "sum by (instance, direction) (rate(tidings_rpc_bytes_total[5m]))",
                "{{instance}} {{direction}}",
            )],
        ),
    ]
}
