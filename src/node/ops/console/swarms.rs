//! The look-up of a swarm. No address of a peer is shown.

use maud::{Markup, html};

use super::format::{count, number};
use crate::ops::api::{RegionHolders, SwarmPeers, SwarmReport, SwarmsReport};

/// `found` is the swarm that was looked up, or why there is none.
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
            Some(Err(why)) => p.note role="status" { (why) }
            Some(Ok(swarm)) => (found_swarm(swarm))
        }
        @if let Some(report) = busiest { (busiest_swarms(report)) }
    }
}

fn busiest_swarms(report: &SwarmsReport) -> Markup {
    html! {
        h2 { "Most announces" }
        @if !report.missing.is_empty() { p.note { "Without " (report.missing.join(", ")) ": no answer came from there." } }
        @if report.swarms.is_empty() {
            p { "No announce has been counted yet: one of sixteen is." }
        } @else {
            table.cards {
                caption.skip { "The busiest swarms of the last minutes" }
                thead { tr { @for name in ["Info hash", "Announces/s", "Seeders", "Leechers"] { th scope="col" { (name) } } } }
                tbody {
                    @for swarm in &report.swarms {
                        tr {
                            th scope="row" { a href={ "/console/swarms?hash=" (swarm.info_hash) } { code { (swarm.info_hash) } } }
                            td data-label="Announces/s" { (number(swarm.announces_per_second)) }
                            td data-label="Seeders" { (count(swarm.seeders)) }
                            td data-label="Leechers" { (count(swarm.leechers)) }
                        }
                    }
                }
            }
            p.muted { "Over the last five to ten minutes, estimated from one of sixteen announces." }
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
                thead { tr { @for name in ["Region", "Owner", "Replicas", "Seeders", "Leechers", "Completed"] { th scope="col" { (name) } } } }
                tbody { @for region in &swarm.regions { (of_region(region)) } }
            }
        }
        h2 { "On this node" }
        table.cards {
            thead { tr { @for name in ["Family", "Seeders", "Leechers", "Completed", "Last announce"] { th scope="col" { (name) } } } }
            tbody { (of_family("IPv4", &swarm.ipv4)) (of_family("IPv6", &swarm.ipv6)) }
        }
    }
}

fn of_region(region: &RegionHolders) -> Markup {
    let of = |count_of: fn(&crate::ops::api::RegionCounts) -> u64| {
        region.counts.as_ref().map_or("no answer".into(), |counts| count(count_of(counts)))
    };
    html! {
        tr {
            th scope="row" { (region.region) }
            td data-label="Owner" { (region.owner) }
            td data-label="Replicas" { (if region.replicas.is_empty() { "none".into() } else { region.replicas.join(", ") }) }
            td data-label="Seeders" { (of(|counts| counts.seeders)) }
            td data-label="Leechers" { (of(|counts| counts.leechers)) }
            td data-label="Completed" { (of(|counts| counts.completed)) }
        }
    }
}

fn of_family(name: &str, peers: &SwarmPeers) -> Markup {
    html! {
        tr {
            th scope="row" { (name) }
            td data-label="Seeders" { (count(peers.seeders.into())) }
            td data-label="Leechers" { (count(peers.leechers.into())) }
            td data-label="Completed" { (count(peers.completed.into())) }
            td data-label="Last announce" { (peers.newest_seconds.map_or("–".into(), |age| format!("{age} s ago"))) }
        }
    }
}
