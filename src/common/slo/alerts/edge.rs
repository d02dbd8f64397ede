//! Sites whose traffic `tidings edge` steers.

use crate::slo::alert::Alert;

pub fn alerts() -> Vec<Alert> {
    vec![
        Alert::page(
            "TidingsAllSitesAvoided",
            "1m",
            "max(tidings_edge_preferred) == 0",
            [
                "No site has its preferred routes",
                "Clients still reach the sites by their last routes, but no tracker works as it should, or operators keep all away.",
            ],
        ),
        Alert::ticket(
            "TidingsSiteAvoided",
            "5m",
            "tidings_edge_preferred == 0 and tidings_edge_drained == 0",
            [
                "The site of {{ $labels.instance }} has been avoided for five minutes",
                "Its tracker does not serve clients; other sites do.",
            ],
        ),
        Alert::ticket(
            "TidingsBirdFailing",
            "5m",
            "rate(tidings_edge_bird_errors_total[2m]) > 0",
            [
                "BIRD does not do what {{ $labels.instance }} asks",
                "The routes of the site stay as they are, whatever its tracker does.",
            ],
        ),
        Alert::ticket(
            "TidingsEdgeAgentDown",
            "5m",
            "up{job=\"tidings-edge\"} == 0",
            [
                "The agent {{ $labels.instance }} cannot be scraped",
                "The routes of its site stay as they are, whatever its tracker does.",
            ],
        ),
    ]
}
