//! What lies between clients and nodes, as probers see it: names, addresses, certificates, and which node answers.

use super::panel::{Dashboard, Kind, Panel, Query};

const PROBER: &str = "only with a prober";
const DNS: &str = "only with a prober and its module dns";
const AGENT: &str = "only with tidings edge";
const CERTIFICATE: &str = "only with a prober and a target over HTTPS";

pub fn dashboard() -> Dashboard {
    let answering =
        "sum by (target) (tidings_probe_address_success) / on (target) sum by (target) (tidings_probe_addresses)";
    let days = "(min by (target) (tidings_probe_certificate_expiry_timestamp_seconds) - time()) / 86400";
    let panels = vec![
        Panel::new(
            "Who answers probes (a change is a move of clients to another node)",
            Kind::Lines,
            "short",
            vec![
                Query::new(
                    "max by (vantage, target, node, region) (tidings_probe_node_info)",
                    "{{vantage}}: {{target}} at {{node}} ({{region}})",
                )
                .empty_because(PROBER),
            ],
        ),
        Panel::new(
            "Time to connect, by vantage point and target",
            Kind::Lines,
            "s",
            vec![
                Query::new(
                    "max by (vantage, target) (tidings_probe_phase_duration_seconds{phase=\"connect\"})",
                    "{{vantage}} to {{target}}",
                )
                .empty_because(PROBER),
            ],
        ),
        Panel::new(
            "Addresses of a name",
            Kind::Lines,
            "short",
            vec![
                Query::new("max by (target, family) (tidings_probe_addresses)", "{{target}} {{family}}")
                    .empty_because(DNS),
            ],
        ),
        Panel::new(
            "Addresses of a name that answer",
            Kind::Lines,
            "percentunit",
            vec![Query::new(answering, "{{target}}").empty_because(DNS)],
        ),
        Panel::new(
            "Sites with their preferred routes",
            Kind::Lines,
            "short",
            vec![Query::new("tidings_edge_preferred", "{{instance}}").empty_because(AGENT)],
        ),
        Panel::new(
            "Changes of routes in an hour",
            Kind::Lines,
            "short",
            vec![Query::new("increase(tidings_edge_changes_total[1h])", "{{instance}}").empty_because(AGENT)],
        ),
        Panel::new(
            "Days until HTTPS certificates expire",
            Kind::Lines,
            "d",
            vec![Query::new(days, "{{target}}").empty_because(CERTIFICATE)],
        ),
    ];
    Dashboard { id: "edge", title: "edge", panels }
}
