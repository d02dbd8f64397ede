//! How many swarms and peers there are, and what happens to them. Single swarms are not labels: their number has no bound.

use super::panel::{Dashboard, Kind, Panel, Query};

pub fn dashboard() -> Dashboard {
    let scrapes = "sum(rate(tidings_requests_total{action=\"scrape\",outcome=\"ok\"}[5m]))\n\
                   / sum(rate(tidings_requests_total{action=\"scrape\"}[5m]))";
    let refused = "sum by (instance) (rate(tidings_peers_refused_total[5m]))\n\
                   + sum by (instance) (rate(tidings_host_peers_refused_total[5m]))";
    let full = "sum by (instance) (tidings_swarms) / on (instance) tidings_swarms_limit";
    let panels = vec![
        Panel::new("Swarms held, by node", Kind::Lines, "short", vec![Query::new("sum by (instance) (tidings_swarms)", "{{instance}}")]),
        Panel::new("Peers held, by role", Kind::Lines, "short", vec![
            Query::new("sum by (role) (tidings_peers)", "{{role}}"),
            Query::new("sum(tidings_tombstones)", "stopped"),
        ]),
        Panel::new("Announces", Kind::Lines, "reqps", vec![Query::new(
            "sum by (transport, family) (rate(tidings_requests_total{action=\"announce\",outcome=\"ok\"}[5m]))",
            "{{transport}} {{family}}",
        )]),
        Panel::new("Scrapes that were answered", Kind::Lines, "percentunit", vec![Query::new(scrapes, "answered")]),
        Panel::new("Peers expired", Kind::Lines, "cps", vec![Query::new(
            "sum by (instance) (rate(tidings_records_expired_total[5m]))",
            "{{instance}}",
        )]),
        Panel::new("New peers not stored", Kind::Lines, "cps", vec![Query::new(refused, "{{instance}}")]).limits(0.001, 1.0),
        Panel::new("How full nodes are", Kind::Lines, "percentunit", vec![
            Query::new(full, "swarms of {{instance}}"),
            Query::new(
                "(sum by (instance) (tidings_peers) + sum by (instance) (tidings_tombstones)) / on (instance) tidings_peers_limit",
                "peers of {{instance}}",
            ),
        ])
        .limits(0.8, 0.95),
        Panel::new("Requests of clients that were not valid", Kind::Lines, "reqps", vec![Query::new(
            "sum by (transport, outcome) (rate(tidings_requests_total{outcome=~\"malformed|invalid|bad_connection_id|unanswerable\"}[5m]))",
            "{{transport}} {{outcome}}",
        )]),
    ];
    Dashboard { id: "swarms", title: "swarms", panels }
}
