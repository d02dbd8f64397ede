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
            ["Members up (minimum)", "Members by state, in the most pessimistic node's view."],
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("min(tidings_cluster_members{state=\"up\"})", "up"),
                Query::new("max by (state) (tidings_cluster_members{state!=\"up\"})", "{{state}}"),
            ],
        ),
        Panel::new(
            ["Nodes down in gossip", "1 if any node has stopped hearing from this one."],
            PanelKind::StatusHistory,
            "short",
            vec![Query::new("1 - min by (node) (tidings_cluster_node_alive)", "{{node}}")],
        )
        .thresholds(0.5, 1.0),
        Panel::new(
            ["Partitions", "Partitions that each node owns, and holds a copy of."],
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("tidings_cluster_partitions{role=\"owned\"}", "{{instance}} owned"),
                Query::new("tidings_cluster_partitions{role=\"held\"}", "{{instance}} held"),
            ],
        ),
        Panel::new(
            ["Under-replicated partitions and handoffs", "Both return to 0 after a join or a failure."],
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("max(tidings_cluster_under_replicated_partitions)", "under-replicated"),
                Query::new("sum(tidings_cluster_handoffs_in_progress)", "handoffs in progress"),
            ],
        )
        .thresholds(1.0, 100.0),
        Panel::new(
            ["RPC links down", "Links from each node that cannot carry requests."],
            PanelKind::TimeSeries,
            "short",
            vec![Query::new(
                "count by (instance) (tidings_rpc_link_up == 0) or 0 * sum by (instance) (tidings_rpc_link_up)",
                "{{instance}}",
            )],
        ),
        Panel::new(
            ["RPC timeouts and rejections", "Failed requests between nodes, by destination."],
            PanelKind::TimeSeries,
            "reqps",
            vec![
                Query::new("sum by (node) (rate(tidings_rpc_timeouts_total[5m]))", "{{node}} timeouts"),
                Query::new("sum by (node) (rate(tidings_rpc_rejected_total[5m]))", "{{node}} rejected"),
            ],
        ),
        Panel::new(
            ["Clock skew", "Nodes reject each other at 60 seconds."],
            PanelKind::TimeSeries,
            "s",
            vec![Query::new("max by (node) (abs(tidings_cluster_clock_skew_seconds))", "{{node}}")],
        )
        .thresholds(10.0, 30.0),
        Panel::new(
            ["Node certificate expiry", "A node whose certificate expires loses all links."],
            PanelKind::TimeSeries,
            "d",
            vec![Query::new("(tidings_cluster_certificate_expiry_timestamp_seconds - time()) / 86400", "{{instance}}")],
        ),
    ]
}

fn data() -> Vec<Panel> {
    vec![
        Panel::new(
            ["Forwarded announces", "Announces sent to another node, by route."],
            PanelKind::TimeSeries,
            "reqps",
            vec![Query::new("sum by (route) (rate(tidings_routed_announces_total[5m]))", "{{route}}")],
        ),
        Panel::new(
            ["Replication lag", "Age of the oldest unacknowledged change, by destination."],
            PanelKind::TimeSeries,
            "s",
            vec![Query::new("max by (node) (tidings_replication_lag_seconds)", "to {{node}}")],
        )
        .thresholds(5.0, 10.0),
        Panel::new(
            ["Replication queue size", "Changes waiting for each destination."],
            PanelKind::TimeSeries,
            "bytes",
            vec![Query::new("sum by (node) (tidings_replication_queue_bytes)", "for {{node}}")],
        ),
        Panel::new(
            ["Replicated records", "Dropped records are repaired later by anti-entropy."],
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
            ["Pulls", "Partition transfers for handoffs and repairs."],
            PanelKind::TimeSeries,
            "cps",
            vec![
                Query::new("sum by (purpose) (rate(tidings_cluster_pulls_total[5m]))", "{{purpose}}"),
                Query::new("sum(rate(tidings_cluster_digest_mismatches_total[5m]))", "digest mismatches"),
                Query::new("sum(rate(tidings_cluster_failovers_total[5m]))", "failovers"),
            ],
        ),
        Panel::new(
            ["Records pulled", "Records received through handoffs and repairs."],
            PanelKind::TimeSeries,
            "cps",
            vec![Query::new("sum by (purpose) (rate(tidings_cluster_pulled_records_total[5m]))", "{{purpose}}")],
        ),
        Panel::new(
            ["Gossip", "Membership datagrams, including rejected ones."],
            PanelKind::TimeSeries,
            "pps",
            vec![Query::new("sum by (outcome) (rate(tidings_gossip_datagrams_total[5m]))", "{{outcome}}")],
        ),
        Panel::new(
            ["RPC traffic", "Bytes exchanged with other nodes."],
            PanelKind::TimeSeries,
            "Bps",
            vec![Query::new(
                "sum by (instance, direction) (rate(tidings_rpc_bytes_total[5m]))",
                "{{instance}} {{direction}}",
            )],
        ),
    ]
}
