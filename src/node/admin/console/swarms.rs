//! The swarms page: lookup by info hash, and the busiest swarms. Peer addresses are never shown.

use maud::{Markup, html};
use tidings_api::{RegionCounts, RegionHolders, SwarmPeers, SwarmReport, SwarmsReport};

use super::format::{count, number, table_head};

/// `found` is the result of a lookup, if one was requested.
pub(super) fn content(
    hash: &str,
    found: Option<&Result<SwarmReport, String>>,
    busiest: Option<&SwarmsReport>,
) -> Markup {
    html! {
        h1 { "Swarms" }
        form action="/console/swarms" method="get" {
            label for="hash" { "Info hash, 40 hexadecimal digits" }
            input #hash name="hash" value=(hash) maxlength="40" autocomplete="off" spellcheck="false" required;
            button { "Look up" }
        }
        @match found {
            None => {}
            Some(Err(error)) => p.note role="status" { (error) }
            Some(Ok(swarm)) => (found_swarm(swarm))
        }
        @if let Some(report) = busiest { (busiest_swarms(report)) }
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
                                a href={ "/console/swarms?hash=" (swarm.info_hash) } { code { (swarm.info_hash) } }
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

fn found_swarm(swarm: &SwarmReport) -> Markup {
    html! {
        h2 { code { (swarm.info_hash) } }
        p { "Partition " (swarm.partition) @if !swarm.held_here { ", which this node does not hold" } "." }
        @if !swarm.regions.is_empty() {
            table.cards {
                caption.skip { "By region" }
                (table_head(&["Region", "Owner", "Replicas", "Seeders", "Leechers", "Completed"]))
                tbody { @for region in &swarm.regions { (region_row(region)) } }
            }
        }
        h2 { "On this node" }
        table.cards {
            (table_head(&["Family", "Seeders", "Leechers", "Completed", "Last announce"]))
            tbody { (family_row("IPv4", &swarm.ipv4)) (family_row("IPv6", &swarm.ipv6)) }
        }
    }
}

fn region_row(region: &RegionHolders) -> Markup {
    let cell = |count_of: fn(&RegionCounts) -> u64| {
        region.counts.as_ref().map_or("no response".into(), |counts| count(count_of(counts)))
    };
    html! {
        tr {
            th scope="row" { (region.region) }
            td data-label="Owner" { (region.owner) }
            td data-label="Replicas" { @if region.replicas.is_empty() { "none" } (region.replicas.join(", ")) }
            td data-label="Seeders" { (cell(|counts| counts.seeders)) }
            td data-label="Leechers" { (cell(|counts| counts.leechers)) }
            td data-label="Completed" { (cell(|counts| counts.completed)) }
        }
    }
}

fn family_row(name: &str, peers: &SwarmPeers) -> Markup {
    html! {
        tr {
            th scope="row" { (name) }
            td data-label="Seeders" { (count(peers.seeders.into())) }
            td data-label="Leechers" { (count(peers.leechers.into())) }
            td data-label="Completed" { (count(peers.completed.into())) }
            td data-label="Last announce" { (peers.min_age_seconds.map_or("–".into(), |age| format!("{age} s ago"))) }
        }
    }
}
