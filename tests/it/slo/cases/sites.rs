//! Sites whose traffic an agent steers.

use super::{Case, grows};

pub fn sites() -> Vec<Case> {
    let of = |metric: &str, site: &str| format!("{metric}{{instance=\"{site}\",job=\"tidings-edge\"}}");
    let [preferred, drained] = ["preferred", "drained"].map(|name| format!("tidings_edge_{name}"));
    let alert = |name: &str, site: &str| format!("ticket {name}{{instance=\"{site}\",job=\"tidings-edge\"}}");
    vec![
        Case::new("a site fails for ten minutes")
            .with(&of(&preferred, "a"), "1x20 0x20 1x20")
            .with(&of(&preferred, "b"), "1x60")
            .with(&of(&drained, "a"), "0x60")
            .fires(14, 17, 22, &alert("TidingsSiteAvoided", "a")),
        Case::new("a site is drained")
            .with(&of(&preferred, "a"), "1x20 0x20 1x20")
            .with(&of(&preferred, "b"), "1x60")
            .with(&of(&drained, "a"), "0x20 1x20 0x20")
            .at(18, &[]),
        Case::new("all sites fail for three minutes")
            .with(&of(&preferred, "a"), "1x20 0x6 1x20")
            .with(&of(&preferred, "b"), "1x20 0x6 1x20")
            .fires(10, 12, 15, "page TidingsAllSitesAvoided"),
        Case::new("BIRD does not answer for ten minutes")
            .with(&of("tidings_edge_bird_errors_total", "a"), &grows(&[(0, 20), (30, 20), (0, 20)]))
            .fires(14, 18, 26, &alert("TidingsBirdFailing", "a")),
        Case::new("an agent is gone").with(&of("up", "a"), "1x20 0x40 1x20").fires(
            14,
            20,
            33,
            &alert("TidingsEdgeAgentDown", "a"),
        ),
    ]
}
