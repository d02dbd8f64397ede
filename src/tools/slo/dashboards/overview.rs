//! Service health and error budgets.

use super::panel::{Dashboard, Panel, PanelKind, Query};

pub(crate) fn dashboard() -> Dashboard {
    let mut panels = numbers();
    panels.extend(charts());
    Dashboard { id: "overview", title: "overview", panels }
}

fn numbers() -> Vec<Panel> {
    vec![
        Panel::new(
            ["Nodes down", "Nodes that Prometheus cannot scrape."],
            PanelKind::Stat,
            "short",
            vec![Query::new("sum(1 - up{job=\"tidings\"})", "down")],
        )
        .thresholds(1.0, 2.0),
        Panel::new(
            ["Emergency mode", "Whether the cluster is shedding load. See `tidings emergency show`."],
            PanelKind::Stat,
            "bool_on_off",
            vec![Query::new("max(tidings_emergency_mode)", "active")],
        )
        .thresholds(1.0, 2.0),
        Panel::new(
            ["Announces", "Successful announces per second."],
            PanelKind::Stat,
            "reqps",
            vec![Query::new("sum(rate(tidings_requests_total{action=\"announce\",outcome=\"ok\"}[5m]))", "announces")],
        ),
        Panel::new(
            ["Peers (including replicas)", "Stored peers, counted once for each copy."],
            PanelKind::Stat,
            "short",
            vec![Query::new("sum(tidings_peers)", "peers")],
        ),
        Panel::new(
            ["Alerts", "Tidings alerts that are firing."],
            PanelKind::Stat,
            "short",
            vec![Query::new("count(ALERTS{alertname=~\"Tidings.*\",alertstate=\"firing\"}) or vector(0)", "firing")],
        )
        .thresholds(1.0, 3.0),
        Panel::new(
            ["Stale replies", "Announces served from a cache because no holder was reachable."],
            PanelKind::Stat,
            "reqps",
            vec![Query::new("sum(rate(tidings_stale_replies_total[5m]))", "stale")],
        )
        .thresholds(0.001, 1.0),
        Panel::new(
            ["Shed requests", "Requests dropped because an owner's queue was full."],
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
            ["Error budget remaining (30d)", "Share of each SLO's error budget that is unspent."],
            PanelKind::TimeSeries,
            "percentunit",
            vec![Query::new(budget, "{{slo}}").empty_because(no_cross_region)],
        ),
        Panel::new(
            ["Error budget burn rate (1h)", "A rate of 1 spends the budget in exactly 30 days."],
            PanelKind::TimeSeries,
            "short",
            vec![Query::new(burn, "{{slo}}").empty_because(no_cross_region)],
        )
        .thresholds(1.0, 14.4),
        Panel::new(
            ["Requests by outcome", "Client requests per second, including rejected ones."],
            PanelKind::TimeSeries,
            "reqps",
            vec![Query::new(
                "sum by (transport, action, outcome) (rate(tidings_requests_total[5m])) > 0",
                "{{transport}} {{action}} {{outcome}}",
            )],
        ),
        Panel::new(
            ["Announce latency", "Time from receipt to reply. Exemplars link to traces."],
            PanelKind::TimeSeries,
            "s",
            vec![
                Query::new(quantile("0.5"), "p50"),
                Query::new(quantile("0.95"), "p95"),
                Query::new(quantile("0.99"), "p99"),
            ],
        ),
        Panel::new(
            ["Announces by source", "Whether an owner, a replica, another region or a cache answered."],
            PanelKind::TimeSeries,
            "reqps",
            vec![Query::new("sum by (source) (rate(tidings_announce_duration_seconds_count[5m]))", "{{source}}")],
        ),
        Panel::new(
            ["Probe success rate", "Share of black-box probes that passed."],
            PanelKind::TimeSeries,
            "percentunit",
            vec![
                Query::new("avg by (vantage) (avg_over_time(tidings_probe_success[5m]))", "{{vantage}}")
                    .empty_because("only with a prober"),
            ],
        ),
    ]
}
