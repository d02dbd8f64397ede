//! The workloads, and the figures that they yield.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::report::Report;
use crate::subject::Subject;
use crate::tools::{Program, Tools};
use crate::{http, light, link, memory, paced, saturated, traffic, vanished};

/// The peers that every announce asks for. It is also the default of aquatic's load tester.
pub const PEERS_WANTED: usize = 30;

/// The figures of one server under one workload in one round.
pub type Sample = BTreeMap<Metric, f64>;

/// A table of the results page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize, Serialize)]
pub enum Workload {
    /// Each kind of request at the rate of a usual tracker.
    Light,
    /// Announces at that rate on three hosts in three regions.
    Regions,
    /// UDP clients at a high rate.
    Paced,
    /// UDP clients over a link, from two million peers. It needs root.
    Link,
    /// As many UDP requests as aquatic's load tester can send.
    Saturated,
    /// HTTP announces from wrk, with a connection each.
    Http,
    /// Resident memory with two million peers.
    Memory,
    /// Bytes sent per announce.
    Traffic,
    /// Replies from a swarm whose peers have mostly vanished.
    Vanished,
}

impl Workload {
    /// Returns the name on the command line and in the markers of the results page.
    pub fn name(self) -> &'static str {
        match self {
            Self::Light => "light",
            Self::Regions => "regions",
            Self::Paced => "paced",
            Self::Link => "link",
            Self::Saturated => "saturated",
            Self::Http => "http",
            Self::Memory => "memory",
            Self::Traffic => "traffic",
            Self::Vanished => "vanished",
        }
    }

    /// Returns the servers to measure. Tidings comes first, because the bare responders copy its reply size.
    pub fn subjects(self) -> &'static [Subject] {
        use Subject::*;
        match self {
            Self::Light => &[Tidings, Previous, Opentracker, Bare],
            Self::Regions => &[TidingsRegions, PreviousRegions, Opentracker],
            Self::Paced => &[
                Tidings,
                Previous,
                TidingsNoPause,
                TidingsThreads,
                TidingsCluster,
                Aquatic,
                AquaticUring,
                AquaticUringThreads,
                Opentracker,
                Bare,
                BarePausing,
            ],
            Self::Link => &[Tidings, Previous, TidingsRegions, Aquatic, AquaticUring, Opentracker, BarePausing],
            Self::Saturated => &[Tidings, Previous, Aquatic, AquaticUring, Bare],
            Self::Http => &[Tidings, Previous, Opentracker, Bare],
            Self::Memory => &[Tidings, Previous, Aquatic, Opentracker],
            Self::Traffic | Self::Vanished => &[Tidings, Opentracker],
        }
    }

    /// Whether all servers run at once, and get their load in turns.
    pub fn takes_turns(self) -> bool {
        matches!(self, Self::Light | Self::Regions)
    }

    /// Returns the columns of the workload's table.
    pub fn metrics(self) -> &'static [Metric] {
        use Metric::*;
        match self {
            Self::Light => &[
                UdpAnnounce,
                UdpScrape1,
                UdpScrape60,
                HttpAnnounce,
                HttpKept,
                HttpScrape1,
                HttpScrape50,
                Idle,
                PeersPerReply,
            ],
            Self::Regions => &[UdpAnnounce, HttpAnnounce, Idle, PeersPerReply],
            Self::Paced | Self::Link => &[CpuPerAnnounce, P50, P99, PeersPerReply, Unanswered],
            Self::Saturated => &[CpuPerReply, RepliesPerSecond, Busy, PeersPerReply, Unanswered, Errors],
            Self::Http => &[CpuPerAnnounce, P99, RepliesPerSecond, Busy, PeersPerReply, Errors, Resets],
            Self::Memory => &[EmptyMemory, PairsMemory, Memory],
            Self::Traffic => &[UdpBytes, HttpBytes],
            Self::Vanished => &[LivePeers],
        }
    }

    /// Returns the external programs that measuring `subject` takes.
    pub fn programs(self, subject: Subject) -> impl Iterator<Item = Program> {
        let load = match self {
            Self::Saturated => Some(Program::AquaticLoadTest),
            Self::Http => Some(Program::Wrk),
            Self::Traffic => Some(Program::Nft),
            Self::Vanished => Some(Program::Faketime),
            Self::Light | Self::Regions | Self::Paced | Self::Link | Self::Memory => None,
        };
        let server = match subject {
            Subject::Aquatic => Some(Program::Aquatic),
            Subject::AquaticUring | Subject::AquaticUringThreads => Some(Program::AquaticUring),
            Subject::Opentracker => Some(Program::Opentracker),
            Subject::Previous | Subject::PreviousRegions => Some(Program::Previous),
            _ => None,
        };
        load.into_iter().chain(server)
    }

    /// Starts the `subjects`, measures them and stops them. There is only one, unless they [take turns](Self::takes_turns).
    /// `report` has the trials so far.
    pub fn measure(self, tools: &Tools, subjects: &[Subject], report: &Report) -> Result<Vec<Sample>> {
        let bare_peers = report.bare_peers(self);
        let subject = subjects[0];
        let samples = match self {
            Self::Light | Self::Regions => light::measure(tools, subjects, self.metrics())?,
            Self::Paced => vec![paced::measure(tools, subject, bare_peers)?],
            Self::Link => vec![link::measure(tools, subject, bare_peers, report.link_rate)?],
            Self::Saturated => vec![saturated::measure(tools, subject, bare_peers)?],
            Self::Http => vec![http::measure(tools, subject)?],
            Self::Memory => vec![memory::measure(tools, subject)?],
            Self::Traffic => vec![traffic::measure(tools, subject)?],
            Self::Vanished => vec![vanished::measure(tools, subject)?],
        };
        ensure!(samples.iter().flat_map(Sample::values).all(|it| it.is_finite()), "nothing was measured: {samples:?}");
        Ok(samples)
    }
}

/// A column of a table. [`Metric::heading`] gives its unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Metric {
    UdpAnnounce,
    UdpScrape1,
    UdpScrape60,
    HttpAnnounce,
    HttpKept,
    HttpScrape1,
    HttpScrape50,
    Idle,
    CpuPerAnnounce,
    CpuPerReply,
    P50,
    P99,
    RepliesPerSecond,
    Busy,
    PeersPerReply,
    Unanswered,
    Errors,
    Resets,
    EmptyMemory,
    PairsMemory,
    Memory,
    UdpBytes,
    HttpBytes,
    LivePeers,
}

impl Metric {
    pub fn heading(self) -> &'static str {
        match self {
            Self::UdpAnnounce => "UDP announce, µs",
            Self::UdpScrape1 => "UDP scrape, µs",
            Self::UdpScrape60 => "Of 60 torrents, µs",
            Self::HttpAnnounce => "HTTP announce, µs",
            Self::HttpKept => "Kept open, µs",
            Self::HttpScrape1 => "HTTP scrape, µs",
            Self::HttpScrape50 => "Of 50 torrents, µs",
            Self::Idle => "Idle, ms a second",
            Self::CpuPerAnnounce => "CPU per announce, µs",
            Self::CpuPerReply => "CPU per reply, µs",
            Self::P50 => "p50, ms",
            Self::P99 => "p99, ms",
            Self::RepliesPerSecond => "Replies per second",
            Self::Busy => "Core busy, %",
            Self::PeersPerReply => "Peers per reply",
            Self::Unanswered => "Unanswered, %",
            Self::Errors => "Errors",
            Self::Resets => "Resets",
            Self::EmptyMemory => "Empty, MB",
            Self::PairsMemory => "Growth with swarms of two, MB",
            Self::Memory => "Growth with swarms of all sizes, MB",
            Self::UdpBytes => "UDP, bytes",
            Self::HttpBytes => "HTTP, bytes",
            Self::LivePeers => "Live peers per reply",
        }
    }

    /// Rounds `value` for display.
    pub fn format(self, value: f64) -> String {
        match self {
            Self::RepliesPerSecond | Self::Busy | Self::Errors | Self::Resets | Self::UdpBytes | Self::HttpBytes => {
                thousands(value.round() as u32)
            }
            Self::P50 | Self::P99 | Self::Unanswered => format!("{value:.2}"),
            _ if value >= 100.0 => format!("{value:.0}"),
            _ => format!("{value:.1}"),
        }
    }
}

/// Formats `1234567` as `1,234,567`.
pub fn thousands(number: u32) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", thousands(number / 1000), number % 1000),
    }
}
