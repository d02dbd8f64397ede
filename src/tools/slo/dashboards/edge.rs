//! Anycast routes, DNS and certificates.

use super::panel::{Dashboard, Panel, PanelKind, Query};

const PROBER: &str = "only with a prober";
const DNS: &str = "only with the prober's dns module";
const AGENT: &str = "only with tidings edge";
const CERTIFICATE: &str = "only with a prober and a target over HTTPS";

pub(crate) fn dashboard() -> Dashboard {
    let answering =
        "sum by (target) (tidings_probe_address_success) / on (target) sum by (target) (tidings_probe_addresses)";
    let days = "(min by (target) (tidings_probe_certificate_expiry_timestamp_seconds) - time()) / 86400";
    let panels = vec![
        Panel::new(
            ["Serving node by vantage point", "The node that answers each prober. A change is a failover."],
            PanelKind::TimeSeries,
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
            ["Connect time by vantage point and target", "Rises when clients are routed to a more distant site."],
            PanelKind::TimeSeries,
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
            ["DNS addresses", "Addresses that each name resolves to. Needs the prober's dns module."],
            PanelKind::TimeSeries,
            "short",
            vec![
                Query::new("max by (target, family) (tidings_probe_addresses)", "{{target}} {{family}}")
                    .empty_because(DNS),
            ],
        ),
        Panel::new(
            ["Healthy DNS addresses", "Share of a name's addresses that pass a probe."],
            PanelKind::TimeSeries,
            "percentunit",
            vec![Query::new(answering, "{{target}}").empty_because(DNS)],
        ),
        Panel::new(
            ["Sites advertising preferred routes", "0 if a site is unhealthy or drained. Needs the edge agents."],
            PanelKind::TimeSeries,
            "short",
            vec![Query::new("tidings_edge_preferred", "{{instance}}").empty_because(AGENT)],
        ),
        Panel::new(
            ["Route changes per hour", "Frequent changes indicate a flapping site."],
            PanelKind::TimeSeries,
            "short",
            vec![Query::new("increase(tidings_edge_route_changes_total[1h])", "{{instance}}").empty_because(AGENT)],
        ),
        Panel::new(
            ["HTTPS certificate expiry", "Time left. Needs a probe of an HTTPS target."],
            PanelKind::TimeSeries,
            "d",
            vec![Query::new(days, "{{target}}").empty_because(CERTIFICATE)],
        ),
    ];
    Dashboard { id: "edge", title: "edge", panels }
}
