//! Renders the results as Markdown, and writes them into the documentation.

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::chart;
use crate::report::{Figure, Outcome, Report};
use crate::subject::Subject;
use crate::tools::root;
use crate::workload::{Metric, Workload, thousands};

const README: &str = "README.md";
const PAGE: &str = "docs/results/performance.md";
const CHART: &str = "docs/results/performance.svg";
/// The files that [`write()`] changes.
pub const FILES: [&str; 3] = [README, PAGE, CHART];

/// The groups of the chart.
pub const HEADLINES: [(&str, Workload, Metric); 8] = [
    ("Live peers per reply", Workload::Vanished, Metric::LivePeers),
    ("UDP announce at 200 a second, µs", Workload::Light, Metric::UdpAnnounce),
    ("HTTP announce at 200 a second, µs", Workload::Light, Metric::HttpAnnounce),
    ("UDP announce at 10,000 a second, µs", Workload::Paced, Metric::CpuPerAnnounce),
    ("UDP announce over a link, µs", Workload::Link, Metric::CpuPerAnnounce),
    ("HTTP announce at full speed, µs", Workload::Http, Metric::CpuPerAnnounce),
    ("Memory, MB", Workload::Memory, Metric::Memory),
    ("UDP announce, bytes", Workload::Traffic, Metric::UdpBytes),
];

/// Updates the figures in the README, the results page and its chart.
pub fn write(report: &Report) -> Result<()> {
    report.check_publishable()?;
    let environment = &report.environment;
    let run = format!(
        "{}.\n{}.\nMedians of {} rounds, with their range where the rounds differ. The link carries {} clients a second.\n\n\
         ![Chart of the main figures below](performance.svg)\n",
        environment.summary(),
        environment.details(),
        report.rounds,
        thousands(report.link_rate)
    );
    replace_block(README, "figures", &summary(report))?;
    replace_block(PAGE, "run", &run)?;
    for &workload in Workload::value_variants() {
        replace_block(PAGE, workload.name(), &table(report, workload))?;
    }
    std::fs::write(root().join(CHART), chart::svg(report)).with_context(|| format!("cannot write {CHART}"))
}

/// Returns the other tracker with the lowest median.
fn best_peer(report: &Report, workload: Workload, metric: Metric) -> Subject {
    let value = |subject: &Subject| match report.figure(workload, *subject, metric) {
        Figure::Measured { median, .. } => median,
        Figure::Absent | Figure::Failed => f64::INFINITY,
    };
    let peers = [Subject::Opentracker, Subject::Aquatic, Subject::AquaticUring];
    peers.into_iter().min_by(|a, b| value(a).total_cmp(&value(b))).unwrap_or(Subject::Opentracker)
}

/// Renders the README's figures.
pub fn summary(report: &Report) -> String {
    let both =
        |peer, workload, metric| [Subject::Tidings, peer].map(|it| median(report.figure(workload, it, metric), metric));
    let fastest = best_peer(report, Workload::Link, Metric::CpuPerAnnounce);
    let rate = thousands(report.link_rate);
    let smallest = best_peer(report, Workload::Memory, Metric::Memory);
    let [busy, their_busy] = both(fastest, Workload::Link, Metric::CpuPerAnnounce);
    let [p99, their_p99] = both(fastest, Workload::Link, Metric::P99);
    let [light, their_light] = both(Subject::Opentracker, Workload::Light, Metric::UdpAnnounce);
    let [memory, their_memory] = both(smallest, Workload::Memory, Metric::Memory);
    let [live, their_live] = both(Subject::Opentracker, Workload::Vanished, Metric::LivePeers);
    format!(
        "- With default settings and {rate} clients a second, a UDP announce takes\n  \
         [{busy} µs of CPU time]({PAGE}#over-a-link), against {their_busy} µs for {fastest}.\n  \
         The price is latency: its 99th percentile is {p99} ms, against {their_p99} ms.\n\
         - On a quiet node, it takes [{light} µs]({PAGE}#a-usual-load), against {their_light} µs for opentracker.\n\
         - Two million peers take [{memory} MB of memory]({PAGE}#memory), against {their_memory} MB for {smallest}.\n\
         - After most of a swarm has vanished, [{live} of the 50 peers]({PAGE}#live-peers) in a reply are\n  \
         live, against {their_live} for opentracker.\n"
    )
}

/// Renders every figure of a workload, and the reason for each failure.
pub fn table(report: &Report, workload: Workload) -> String {
    let metrics = workload.metrics();
    let mut text = header(&Vec::from_iter(metrics.iter().map(|metric| metric.heading())));
    for &subject in workload.subjects() {
        if !report.trials.iter().any(|(trial, _)| (trial.workload, trial.subject) == (workload, subject)) {
            continue;
        }
        let cells = metrics.iter().map(|&metric| median_and_range(report.figure(workload, subject, metric), metric));
        text += &format!("| {subject} | {} |\n", Vec::from_iter(cells).join(" | "));
    }
    for (trial, outcome) in report.trials.iter().filter(|(trial, _)| trial.workload == workload) {
        if let Outcome::Unavailable(reason) | Outcome::Failed(reason) = outcome {
            text += &format!("\n**Failed:** {}, round {}: `{}`\n", trial.subject, trial.round, reason.replace('`', ""));
        }
    }
    text
}

/// Formats the median, or what stands in for it.
pub fn median(figure: Figure, metric: Metric) -> String {
    match figure {
        Figure::Absent => "–".to_owned(),
        Figure::Failed => "failed".to_owned(),
        Figure::Measured { median, .. } => metric.format(median),
    }
}

fn median_and_range(figure: Figure, metric: Metric) -> String {
    let median = median(figure, metric);
    match figure {
        Figure::Measured { min, max, .. } if metric.format(min) != metric.format(max) => {
            format!("{median} ({}–{})", metric.format(min), metric.format(max))
        }
        _ => median,
    }
}

fn header(headings: &[&str]) -> String {
    format!("| Server | {} |\n|---|{}\n", headings.join(" | "), "---:|".repeat(headings.len()))
}

/// Replaces the text between `<!-- NAME: begin -->` and `<!-- NAME: end -->`.
fn replace_block(file: &str, name: &str, content: &str) -> Result<()> {
    let path = root().join(file);
    let begin = format!("<!-- {name}: begin -->\n");
    let end = format!("<!-- {name}: end -->");
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {file}"))?;
    let (before, rest) = text.split_once(&begin).with_context(|| format!("{file} lacks {begin:?}"))?;
    let (_, after) = rest.split_once(&end).with_context(|| format!("{file} lacks {end:?}"))?;
    std::fs::write(&path, format!("{before}{begin}{content}{end}{after}"))
        .with_context(|| format!("cannot write {file}"))
}
