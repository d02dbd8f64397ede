//! The workloads, and the figures that they yield.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::subject::Subject;
use crate::tools::{Program, Tools};
use crate::{http, kept, memory, paced, saturated, traffic, vanished};

/// The peers that every announce asks for. It is also the default of aquatic's load tester.
pub const PEERS_WANTED: usize = 30;

/// The figures of one server under one workload in one round.
pub type Sample = BTreeMap<Metric, f64>;

/// A table of the results page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize, Serialize)]
pub enum Workload {
    /// UDP clients at a high rate.
    Paced,
    /// UDP clients at a low rate.
    PacedSlow,
    /// As many UDP requests as aquatic's load tester can send.
    Saturated,
    /// HTTP announces from wrk, with a connection each.
    Http,
    /// HTTP clients at a low rate that ask to close their connection.
    HttpSlow,
    /// HTTP clients at a low rate that leave their connection open.
    HttpKept,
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
            Self::Paced => "paced",
            Self::PacedSlow => "paced-slow",
            Self::Saturated => "saturated",
            Self::Http => "http",
            Self::HttpSlow => "http-slow",
            Self::HttpKept => "http-kept",
            Self::Memory => "memory",
            Self::Traffic => "traffic",
            Self::Vanished => "vanished",
        }
    }

    /// Returns the servers to measure. Tidings comes first, because the bare responders copy its reply size.
    pub fn subjects(self) -> &'static [Subject] {
        match self {
            Self::Paced | Self::PacedSlow => Subject::value_variants(),
            Self::Saturated => &[Subject::Tidings, Subject::TidingsNoPause, Subject::Aquatic, Subject::Bare],
            Self::Http => &[Subject::Tidings, Subject::TidingsNoPause, Subject::Opentracker],
            Self::Memory => &[Subject::Tidings, Subject::Aquatic, Subject::Opentracker],
            Self::HttpSlow | Self::HttpKept | Self::Traffic | Self::Vanished => {
                &[Subject::Tidings, Subject::Opentracker]
            }
        }
    }

    /// Returns the columns of the workload's table.
    pub fn metrics(self) -> &'static [Metric] {
        use Metric::*;
        match self {
            Self::Paced | Self::PacedSlow => &[CpuPerAnnounce, P50, P99, PeersPerReply, Unanswered],
            Self::Saturated => &[CpuPerReply, RepliesPerSecond, Busy, PeersPerReply, Unanswered, Errors],
            Self::Http => &[CpuPerAnnounce, P99, RepliesPerSecond, Busy, PeersPerReply, Errors, Resets],
            Self::HttpSlow | Self::HttpKept => &[CpuPerAnnounce, Growth],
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
            Self::Paced | Self::PacedSlow | Self::HttpSlow | Self::HttpKept | Self::Memory => None,
        };
        let server = match subject {
            Subject::Aquatic => Some(Program::Aquatic),
            Subject::Opentracker => Some(Program::Opentracker),
            _ => None,
        };
        load.into_iter().chain(server)
    }

    /// Starts `subject`, measures it and stops it. A bare responder puts `bare_peers` peers into each reply.
    pub fn measure(self, tools: &Tools, subject: Subject, bare_peers: usize) -> Result<Sample> {
        let sample = match self {
            Self::Paced => paced::measure(tools, subject, bare_peers, paced::HIGH_RATE),
            Self::PacedSlow => paced::measure(tools, subject, bare_peers, paced::LOW_RATE),
            Self::Saturated => saturated::measure(tools, subject, bare_peers),
            Self::Http => http::measure(tools, subject),
            Self::HttpSlow => kept::measure(tools, subject, kept::CLOSED_SECONDS, "Connection: close\r\n"),
            Self::HttpKept => kept::measure(tools, subject, kept::KEPT_SECONDS, ""),
            Self::Memory => memory::measure(tools, subject),
            Self::Traffic => traffic::measure(tools, subject),
            Self::Vanished => vanished::measure(tools, subject),
        }?;
        ensure!(sample.values().all(|value| value.is_finite()), "nothing was measured: {sample:?}");
        Ok(sample)
    }
}

/// A column of a table. [`Metric::heading`] gives its unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Metric {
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
    Growth,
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
            Self::Growth => "Growth, MB",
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
