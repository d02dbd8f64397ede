//! The swarms page: the busiest swarms, each with a link to its lookup, and the totals of WebTorrent.

use maud::{Markup, html};
use tidings_api::{SwarmsReport, WebTorrentSummary};

use super::format::{count, number, table_head};

pub(super) fn content(busiest: &SwarmsReport) -> Markup {
    html! {
        h1 { "Swarms" }
        (busiest_swarms(busiest))
        @if let Some(summary) = &busiest.webtorrent { (webtorrent(summary)) }
    }
}

fn webtorrent(summary: &WebTorrentSummary) -> Markup {
    html! {
        h2 { "WebTorrent" }
        p.muted { "These swarms are separate from those of UDP and HTTP peers, and are not among the busiest swarms." }
        dl.tiles {
            div { dt { "Sockets" } dd { (count(summary.sockets)) } }
            div { dt { "Swarms" } dd { (count(summary.swarms)) } }
            div { dt { "Peers" } dd { (count(summary.peers)) } }
            div { dt { "Seeders" } dd { (count(summary.seeders)) } }
        }
    }
}

fn busiest_swarms(report: &SwarmsReport) -> Markup {
    html! {
        h2 { "Busiest swarms" }
        @if !report.missing.is_empty() { p.note { "No response from " (report.missing.join(", ")) "." } }
        @if report.swarms.is_empty() {
            p { "No announces sampled yet. The sampling rate is 1 in 16." }
        } @else {
            table.cards {
                caption.skip { "Swarms by announce rate" }
                (table_head(&["Info hash", "Announces/s", "Seeders", "Leechers"]))
                tbody {
                    @for swarm in &report.swarms {
                        tr {
                            th scope="row" {
                                a href={ "/console/lookup?subject=" (swarm.info_hash) } { code { (swarm.info_hash) } }
                            }
                            td data-label="Announces/s" { (number(swarm.announces_per_second)) }
                            td data-label="Seeders" { (count(swarm.seeders)) }
                            td data-label="Leechers" { (count(swarm.leechers)) }
                        }
                    }
                }
            }
            p.muted { "Estimated from a 1-in-16 sample over the last five to ten minutes." }
        }
    }
}
