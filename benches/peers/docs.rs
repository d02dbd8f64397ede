//! Writes the results into the documentation.

use std::path::Path;

use anyhow::{Context, Result};

use crate::chart;
use crate::report::Report;

/// Updates the results page, its chart and the table in the README.
pub fn write(report: &Report) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    if !report.connections.0.is_empty() {
        replace_section(&root.join("docs/results/performance.md"), "connections", &report.connections_table())?;
    }
    for (name, table) in report.other_tables() {
        replace_section(&root.join("docs/results/performance.md"), name, &table)?;
    }
    if report.udp.0.is_empty() {
        return Ok(());
    }
    let tables = format!("\n![Chart of the tables below](performance.svg)\n\n{}\n", report.markdown());
    replace_section(&root.join("docs/results/performance.md"), "measured", &tables)?;
    replace_section(&root.join("README.md"), "figures", &report.summary())?;
    let chart = root.join("docs/results/performance.svg");
    std::fs::write(&chart, chart::svg(report)).with_context(|| format!("cannot write {}", chart.display()))
}

/// Replaces the text between `<!-- NAME: begin -->` and `<!-- NAME: end -->`.
fn replace_section(page: &Path, name: &str, content: &str) -> Result<()> {
    let (begin, end) = (format!("<!-- {name}: begin -->\n"), format!("<!-- {name}: end -->"));
    let text = std::fs::read_to_string(page).with_context(|| format!("cannot read {}", page.display()))?;
    let parts = text.split_once(&begin).and_then(|(before, rest)| Some((before, rest.split_once(&end)?.1)));
    let (before, after) = parts.with_context(|| format!("{} lacks the {name:?} markers", page.display()))?;
    std::fs::write(page, format!("{before}{begin}{content}{end}{after}"))
        .with_context(|| format!("cannot write {}", page.display()))
}
