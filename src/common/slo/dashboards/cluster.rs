//! Members, partitions, replication and repairs.

use super::panel::{Dashboard, Kind, Panel, Query};

pub fn dashboard() -> Dashboard {
    let mut panels = members();
    panels.extend(data());
    Dashboard { id: "cluster", title: "cluster", panels }
}

fn members() -> Vec<Panel> {
    vec![
        Panel::new(
            "Members, as the node that sees fewest up",
            Kind::Lines,
            "short",
            vec![
                Query::new("min(tidings_cluster_members{state=\"up\"})", "up"),
                Query::new("max by (state) (tidings_cluster_members{state!=\"up\"})", "{{state}}"),
            ],
        ),
        Panel::new(
            "Who hears whom (0: not heard)",
            Kind::Rows,
            "short",
            vec![Query::new("min by (node) (tidings_cluster_node_alive)", "{{node}}")],
        ),
        Panel::new(
            "Partitions",
            Kind::Lines,
            "short",
            vec![
                Query::new("tidings_cluster_partitions{role=\"owned\"}", "{{instance}} answers for"),
                Query::new("tidings_cluster_partitions{role=\"held\"}", "{{instance}} holds"),
            ],
        ),
        Panel::new(
            "Partitions with too few copies, and on their way",
            Kind::Lines,
            "short",
            vec![
                Query::new("max(tidings_cluster_under_replicated_partitions)", "too few copies"),
                Query::new("sum(tidings_cluster_handoffs_running)", "on their way"),
            ],
        )
        .limits(1.0, 100.0),
        Panel::new(
            "Links that do not work",
            Kind::Lines,
            "short",
            vec![Query::new(
                "count by (instance) (tidings_link_up == 0) or 0 * sum by (instance) (tidings_link_up)",
                "{{instance}}",
            )],
        ),
        Panel::new(
            "Requests to other nodes: not in time, not taken",
            Kind::Lines,
            "reqps",
            vec![
                Query::new("sum by (node) (rate(tidings_link_timeouts_total[5m]))", "{{node}} not in time"),
                Query::new("sum by (node) (rate(tidings_link_not_taken_total[5m]))", "{{node}} not taken"),
            ],
        ),
        Panel::new(
            "Clocks",
            Kind::Lines,
            "s",
            vec![Query::new("max by (node) (abs(tidings_cluster_clock_skew_seconds))", "{{node}}")],
        )
        .limits(10.0, 30.0),
        Panel::new(
            "Days until certificates of links expire",
            Kind::Lines,
            "d",
            vec![Query::new("(tidings_cluster_certificate_expiry_timestamp_seconds - time()) / 86400", "{{instance}}")],
        ),
    ]
}

fn data() -> Vec<Panel> {
    vec![
        Panel::new(
            "Announces between nodes",
            Kind::Lines,
            "reqps",
            vec![Query::new("sum by (way) (rate(tidings_routed_announces_total[5m]))", "{{way}}")],
        ),
        Panel::new(
            "Replication lag",
            Kind::Lines,
            "s",
            vec![Query::new("max by (node) (tidings_replication_lag_seconds)", "to {{node}}")],
        )
        .limits(5.0, 10.0),
        Panel::new(
            "Changes that wait",
            Kind::Lines,
            "bytes",
            vec![Query::new("sum by (node) (tidings_replication_queue_bytes)", "for {{node}}")],
        ),
        Panel::new(
            "Changes delivered",
            Kind::Lines,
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
            Kind::Lines,
            "cps",
            vec![
                Query::new("sum by (purpose) (rate(tidings_cluster_pulls_total[5m]))", "{{purpose}}"),
                Query::new("sum(rate(tidings_cluster_differences_total[5m]))", "found a difference"),
                Query::new("sum(rate(tidings_cluster_takeovers_total[5m]))", "taken over"),
            ],
        ),
        Panel::new(
            "Records pulled",
            Kind::Lines,
            "cps",
            vec![Query::new("sum by (purpose) (rate(tidings_cluster_pulled_records_total[5m]))", "{{purpose}}")],
        ),
        Panel::new(
            "Gossip",
            Kind::Lines,
            "pps",
            vec![Query::new("sum by (outcome) (rate(tidings_gossip_datagrams_total[5m]))", "{{outcome}}")],
        ),
        Panel::new(
            "Bytes on links",
            Kind::Lines,
            "Bps",
            vec![Query::new(
                "sum by (instance, direction) (rate(tidings_link_bytes_total[5m]))",
                "{{instance}} {{direction}}",
            )],
        ),
    ]
}
