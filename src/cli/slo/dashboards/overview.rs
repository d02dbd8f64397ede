//! Service health and error budgets.

use super::panel::{Dashboard, Panel, PanelKind, Query};

pub(crate) fn dashboard() -> Dashboard {
    let mut panels = numbers();
    panels.extend(charts());
    Dashboard { id: "overview", title: "overview", panels }
}

fn numbers() -> Vec<Panel> {
    vec![
        Panel::new("Nodes up", PanelKind::Stat, "short", vec![Query::new("sum(up{job=\"tidings\"})", "up")]),
        Panel::new(
            "Announces",
            PanelKind::Stat,
            "reqps",
            vec![Query::new("sum(rate(tidings_requests_total{action=\"announce\",outcome=\"ok\"}[5m]))", "announces")],
        ),
        Panel::new(
            "Peers (including replicas)",
            PanelKind::Stat,
            "short",
            vec![Query::new("sum(tidings_peers)", "peers")],
        ),
        Panel::new(
            "Alerts",
            PanelKind::Stat,
            "short",
            vec![Query::new("count(ALERTS{alertstate=\"firing\"}) or vector(0)", "firing")],
        )
        .thresholds(1.0, 3.0),
        Panel::new(
            "Stale replies",
            PanelKind::Stat,
            "reqps",
            vec![Query::new("sum(rate(tidings_stale_replies_total[5m]))", "stale")],
        )
        .thresholds(0.001, 1.0),
        Panel::new(
            "Shed requests",
            PanelKind::Stat,
            "reqps",
            vec![Query::new("sum(rate(tidings_requests_shed_total[5m]))", "shed")],
        )
        .thresholds(0.001, 1.0),
    ]
}

fn charts() -> Vec<Panel> {
    let budget = "1 - tidings:slo_bad:ratio_rate30d / on (slo) (1 - tidings:slo_objective:ratio)";
    let burn = "tidings:slo_bad:ratio_rate1h / on (slo) (1 - tidings:slo_objective:ratio)";
    let quantile =
        |q: &str| format!("histogram_quantile({q}, sum by (le) (rate(tidings_announce_duration_seconds_bucket[5m])))");
    let no_cross_region = "NaN without matching announces, such as cross-region ones in a single region";
    vec![
        Panel::new(
            "Error budget remaining (30d)",
            PanelKind::TimeSeries,
            "percentunit",
            vec![Query::new(budget, "{{slo}}").empty_because(no_cross_region)],
        ),
        Panel::new(
            "Error budget burn rate (1h)",
            PanelKind::TimeSeries,
            "short",
            vec![Query::new(burn, "{{slo}}").empty_because(no_cross_region)],
        )
        .thresholds(1.0, 14.4),
        Panel::new(
            "Requests by outcome",
            PanelKind::TimeSeries,
            "reqps",
            vec![Query::new(
                "sum by (transport, action, outcome) (rate(tidings_requests_total[5m])) > 0",
                "{{transport}} {{action}} {{outcome}}",
            )],
        ),
        Panel::new(
            "Announce latency",
            PanelKind::TimeSeries,
            "s",
            vec![
                Query::new(quantile("0.5"), "p50"),
                Query::new(quantile("0.95"), "p95"),
                Query::new(quantile("0.99"), "p99"),
            ],
        ),
        Panel::new(
            "Announces by source",
            PanelKind::TimeSeries,
            "reqps",
            vec![Query::new("sum by (source) (rate(tidings_announce_duration_seconds_count[5m]))", "{{source}}")],
        ),
        Panel::new(
            "Probe success rate",
            PanelKind::TimeSeries,
            "percentunit",
            vec![
                Query::new("avg by (vantage) (avg_over_time(tidings_probe_success[5m]))", "{{vantage}}")
                    .empty_because("only with a prober"),
            ],
        ),
    ]
}
