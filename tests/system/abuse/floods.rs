//! Honest clients are served while one host or prefix floods a node.
//!
//! `ABUSE_MBIT` overrides the rate of the attack, in Mbit/s.

use std::net::IpAddr;
use std::time::Duration;

use tidings_testkit::binary::env_number;
use tidings_testkit::figures::{Figures, choose};
use tidings_testkit::hostile::Part;
use tidings_testkit::hostile::inputs::{Http, Kind, Udp, WebSocket};

use super::trial::{Attack, Observed};
use super::{honest, in_slash_24, in_slash_48, nodes, with_public_addresses};

/// At 20 Mbit/s, each socket has a turn about once a second.
const EVERYTHING: [Part; 25] = [
    (Kind::Udp(Udp::Connects), 50, 2048),
    (Kind::Udp(Udp::Announces), 100, 2048),
    (Kind::Udp(Udp::Scrapes), 50, 2048),
    (Kind::Udp(Udp::Garbage), 20, 2048),
    (Kind::Http(Http::PipelinedRoot), 600, 1024),
    (Kind::Http(Http::PipelinedAnnounces), 150, 1024),
    (Kind::Http(Http::PipelinedScrapes), 100, 1024),
    (Kind::Http(Http::PipelinedOthers), 150, 1024),
    (Kind::Http(Http::ConnectionPerRequest), 400, 1024),
    (Kind::Http(Http::Malformed), 50, 2048),
    (Kind::Http(Http::Idle), 200, 0),
    (Kind::Http(Http::UnfinishedHeads), 50, 4096),
    (Kind::Http(Http::TrickledHeads), 100, 1),
    (Kind::Http(Http::UnreadReplies), 20, 8192),
    (Kind::Http(Http::AbandonedHandshakes), 200, 2048),
    (Kind::Http(Http::Http2), 50, 2048),
    (Kind::Https, 200, 0),
    (Kind::WebSocket(WebSocket::Pings), 100, 1024),
    (Kind::WebSocket(WebSocket::UnreadPings), 20, 8192),
    (Kind::WebSocket(WebSocket::Pongs), 50, 1024),
    (Kind::WebSocket(WebSocket::UnfinishedMessages), 50, 8192),
    (Kind::WebSocket(WebSocket::FullOffers), 12, 16_384),
    (Kind::WebSocket(WebSocket::EmptyOffers), 30, 2048),
    (Kind::WebSocket(WebSocket::Scrapes), 30, 1024),
    (Kind::WebSocket(WebSocket::UnexpectedAnswers), 30, 1024),
];

fn one_host(_socket: usize) -> IpAddr {
    in_slash_24(0)
}

fn rate(quick: u64, full: u64) -> u64 {
    env_number("ABUSE_MBIT", choose(quick, full))
}

/// Attacks a cluster with default limits beside the honest clients.
fn run(attack: &Attack<'_>, figures: &mut Figures) -> Observed {
    let (cluster, targets) = nodes::start(&[], &[]);
    let duration = Duration::from_secs(choose(6, 30));
    let observed = honest::beside(&targets, figures, || {
        attack.run(&cluster, &targets[0], |observed| observed.elapsed >= duration)
    });
    observed.check(figures);
    observed
}

fn check_everything_from(source: fn(usize) -> IpAddr) {
    with_public_addresses(|| {
        let mix = EVERYTHING.map(|(kind, sockets, bytes)| (kind, choose(sockets.div_ceil(5), sockets), bytes));
        let attack = Attack { mix: &mix, source, mbit_per_second: rate(4, 20) };
        let mut figures = Figures::default();
        let share = run(&attack, &mut figures).mbit_per_second / attack.mbit_per_second as f64;
        figures.timing("rate sent / rate intended", format!("{share:.2}"), "≥ 0.98", share >= 0.98);
        figures.assert_passed();
    });
}

/// Back-pressure may keep a single kind of input below the rate.
fn check_one_host(part: Part, mbit_per_second: u64) {
    with_public_addresses(|| {
        let mut figures = Figures::default();
        run(&Attack { mix: &[part], source: one_host, mbit_per_second }, &mut figures);
        figures.assert_passed();
    });
}

#[test]
#[ignore = "needs root, ip"]
fn mixed_input_from_a_slash_48_harms_nobody() {
    check_everything_from(in_slash_48);
}

#[test]
#[ignore = "needs root, ip"]
fn mixed_input_from_a_slash_24_harms_nobody() {
    check_everything_from(in_slash_24);
}

#[test]
#[ignore = "needs root, ip"]
fn one_host_that_pipelines_requests_delays_no_announces() {
    check_one_host((Kind::Http(Http::PipelinedRoot), 1000, 2048), rate(8, 20));
}

#[test]
#[ignore = "needs root, ip"]
fn one_host_that_sends_pings_delays_no_announces() {
    check_one_host((Kind::WebSocket(WebSocket::Pings), 1000, 2048), rate(8, 20));
}

/// The rate is high, because the pongs first have to fill the kernel's buffers.
#[test]
#[ignore = "needs root, ip"]
fn one_host_that_never_reads_its_pongs_takes_little_memory() {
    check_one_host((Kind::WebSocket(WebSocket::UnreadPings), 600, 16_384), rate(200, 200));
}
