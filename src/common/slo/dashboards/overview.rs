//! Whether users are served, and how much of the error budgets is left.

use super::panel::{Dashboard, Kind, Panel, Query};

pub fn dashboard() -> Dashboard {
    let mut panels = numbers();
    panels.extend(charts());
    Dashboard { id: "overview", title: "overview", panels }
}

fn numbers() -> Vec<Panel> {
    vec![
        Panel::new("Nodes up", Kind::Number, "short", vec![Query::new("sum(up{job=\"tidings\"})", "up")]),
        Panel::new(
            "Announces",
            Kind::Number,
            "reqps",
            vec![Query::new("sum(rate(tidings_requests_total{action=\"announce\",outcome=\"ok\"}[5m]))", "announces")],
        ),
        Panel::new(
            "Peers held (copies included)",
            Kind::Number,
            "short",
            vec![Query::new("sum(tidings_peers)", "peers")],
        ),
        Panel::new(
            "Alerts",
            Kind::Number,
            "short",
            vec![Query::new("count(ALERTS{alertstate=\"firing\"}) or vector(0)", "firing")],
        )
        .limits(1.0, 3.0),
        Panel::new(
            "Stale answers",
            Kind::Number,
            "reqps",
            vec![Query::new("sum(rate(tidings_stale_answers_total[5m]))", "stale")],
        )
        .limits(0.001, 1.0),
        Panel::new(
            "Shed",
            Kind::Number,
            "reqps",
            vec![Query::new("sum(rate(tidings_requests_shed_total[5m]))", "shed")],
        )
        .limits(0.001, 1.0),
    ]
}

fn charts() -> Vec<Panel> {
    let budget = "1 - tidings:slo_bad:ratio_rate30d / on (slo) (1 - tidings:slo_objective:ratio)";
    let burn = "tidings:slo_bad:ratio_rate1h / on (slo) (1 - tidings:slo_objective:ratio)";
    let quantile =
        |q: &str| format!("histogram_quantile({q}, sum by (le) (rate(tidings_announce_duration_seconds_bucket[5m])))");
    let no_cross_region = "NaN without announces that count; a single region never asks another one";
    vec![
        Panel::new(
            "Error budget left (30 days)",
            Kind::Lines,
            "percentunit",
            vec![Query::new(budget, "{{slo}}").empty_because(no_cross_region)],
        ),
        Panel::new(
            "Burn rate (1 h; 1 spends the budget in 30 days)",
            Kind::Lines,
            "short",
            vec![Query::new(burn, "{{slo}}").empty_because(no_cross_region)],
        )
        .limits(1.0, 14.4),
        Panel::new(
            "Requests by outcome",
            Kind::Lines,
            "reqps",
            vec![Query::new(
                "sum by (transport, action, outcome) (rate(tidings_requests_total[5m])) > 0",
                "{{transport}} {{action}} {{outcome}}",
            )],
        ),
        Panel::new(
            "Latency of announces",
            Kind::Lines,
            "s",
            vec![
                Query::new(quantile("0.5"), "50 %"),
                Query::new(quantile("0.95"), "95 %"),
                Query::new(quantile("0.99"), "99 %"),
            ],
        ),
        Panel::new(
            "Answered by",
            Kind::Lines,
            "reqps",
            vec![Query::new("sum by (source) (rate(tidings_announce_duration_seconds_count[5m]))", "{{source}}")],
        ),
        Panel::new(
            "Probes that passed",
            Kind::Lines,
            "percentunit",
            vec![
                Query::new("avg by (vantage) (avg_over_time(tidings_probe_success[5m]))", "{{vantage}}")
                    .empty_because("only with a prober"),
            ],
        ),
    ]
}
