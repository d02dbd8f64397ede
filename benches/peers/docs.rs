//! Renders the results as Markdown, and writes them into the documentation.

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::report::{Figure, Outcome, Report};
use crate::subject::Subject;
use crate::tools::root;
use crate::workload::{Metric, Workload, thousands};
use crate::{chart, memory, paced, vanished};

const README: &str = "README.md";
const PAGE: &str = "docs/results/performance.md";
const CHART: &str = "docs/results/performance.svg";
/// The files that [`write()`] changes.
pub const FILES: [&str; 3] = [README, PAGE, CHART];

/// The columns of the README's table, and the groups of the chart.
pub const HEADLINES: [(&str, Workload, Metric); 9] = [
    ("Live peers per reply", Workload::Vanished, Metric::LivePeers),
    ("UDP announce, µs", Workload::Paced, Metric::CpuPerAnnounce),
    ("UDP p99, ms", Workload::Paced, Metric::P99),
    ("Busy HTTP, µs", Workload::Http, Metric::CpuPerAnnounce),
    ("Light HTTP, µs", Workload::HttpSlow, Metric::CpuPerAnnounce),
    ("Light HTTP, kept open, µs", Workload::HttpKept, Metric::CpuPerAnnounce),
    ("Memory, MB", Workload::Memory, Metric::Memory),
    ("UDP, bytes", Workload::Traffic, Metric::UdpBytes),
    ("HTTP, bytes", Workload::Traffic, Metric::HttpBytes),
];

/// Updates the table in the README, the results page and its chart.
pub fn write(report: &Report) -> Result<()> {
    report.check_publishable()?;
    let environment = &report.environment;
    let run = format!(
        "{}.\n{}.\nMedians of {} rounds, with their range where the rounds differ.\n\n\
         ![Chart of the main figures below](performance.svg)\n",
        environment.summary(),
        environment.details(),
        report.rounds
    );
    replace_block(README, "figures", &summary(report))?;
    replace_block(PAGE, "run", &run)?;
    for &workload in Workload::value_variants() {
        replace_block(PAGE, workload.name(), &table(report, workload))?;
    }
    std::fs::write(root().join(CHART), chart::svg(report)).with_context(|| format!("cannot write {CHART}"))
}

/// Renders the README's table.
pub fn summary(report: &Report) -> String {
    let mut text = header(&HEADLINES.map(|(heading, ..)| heading));
    for &subject in Subject::value_variants().iter().filter(|subject| !subject.is_bare()) {
        let cells = HEADLINES.map(|(_, workload, metric)| median(report.figure(workload, subject, metric), metric));
        text += &format!("| {subject} | {} |\n", cells.join(" | "));
    }
    text += &format!(
        "\n*Live peers* is how many of the {} peers in a reply were still online, about 40 minutes after {} of the torrent's\n\
         {} peers had vanished. UDP was measured with {} clients per second. *Busy HTTP* is full speed, with a new\n\
         connection for each announce. *Light HTTP* is {} clients per second, which close their connections or keep them open.\n\
         *Memory* is how much the server grew when it stored {} peers. The last two columns show the bytes sent per\n\
         announce.\n\n{}.\n",
        vanished::LIVE_PEERS,
        vanished::PEERS - vanished::LIVE_PEERS,
        thousands(vanished::PEERS),
        thousands(paced::HIGH_RATE),
        crate::kept::RATE,
        thousands(memory::PEERS),
        report.environment.summary()
    );
    text
}

/// Renders every figure of a workload, and the reason for each failure.
pub fn table(report: &Report, workload: Workload) -> String {
    let mut text = match workload {
        Workload::Paced => format!("At {} clients per second:\n\n", thousands(paced::HIGH_RATE)),
        Workload::PacedSlow => format!("At {} clients per second:\n\n", thousands(paced::LOW_RATE)),
        Workload::HttpSlow => {
            format!("At {} clients per second that ask to close their connection:\n\n", crate::kept::RATE)
        }
        Workload::HttpKept => format!("At {} clients per second that leave it open:\n\n", crate::kept::RATE),
        Workload::Saturated | Workload::Http | Workload::Memory | Workload::Traffic | Workload::Vanished => {
            String::new()
        }
    };
    let metrics = workload.metrics();
    text += &header(&Vec::from_iter(metrics.iter().map(|metric| metric.heading())));
    for &subject in workload.subjects() {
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
