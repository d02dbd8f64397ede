//! Alerts for anycast sites managed by `tidings-edge`.

use crate::slo::alert::Alert;

pub(crate) fn alerts() -> Vec<Alert> {
    vec![
        Alert::page(
            "TidingsAllSitesDepreferenced",
            "1m",
            "max(tidings_edge_preferred) == 0",
            [
                "No site is advertising preferred routes",
                "Every site is unhealthy or drained. Clients still reach the sites over fallback routes.",
            ],
        ),
        Alert::ticket(
            "TidingsSiteDepreferenced",
            "5m",
            "tidings_edge_preferred == 0 and tidings_edge_drained == 0",
            [
                "Site {{ $labels.instance }} has been depreferenced for 5 minutes",
                "Its tracker is failing health checks, and traffic has failed over to other sites.",
            ],
        ),
        Alert::ticket(
            "TidingsBirdFailing",
            "5m",
            "rate(tidings_edge_bird_errors_total[2m]) > 0",
            [
                "BIRD commands are failing on {{ $labels.instance }}",
                "The site's routes no longer follow the health of its tracker.",
            ],
        ),
        Alert::ticket(
            "TidingsEdgeAgentDown",
            "5m",
            "up{job=\"tidings-edge\"} == 0",
            [
                "Edge agent {{ $labels.instance }} cannot be scraped",
                "The site's routes no longer follow the health of its tracker.",
            ],
        ),
    ]
}
