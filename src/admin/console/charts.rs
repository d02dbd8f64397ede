//! Charts of the last hour, with one line per region.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use maud::{Markup, html};
use tidings_api::{HISTORY_POINTS, HISTORY_STEP_SECONDS, HistoryPoint, HistoryReport};

use super::format::{count, millis, number, time};

/// The plot area in SVG units. The rest of the view box holds the axis labels.
const LEFT: f64 = 62.0;
const TOP: f64 = 8.0;
const WIDTH: f64 = 320.0;
const HEIGHT: f64 = 110.0;
const VIEW_BOX: &str = "0 0 400 140";
/// Number of line styles in console.css.
const STYLES: usize = 6;
const MAX_SPAN_SECONDS: u64 = HISTORY_POINTS as u64 * HISTORY_STEP_SECONDS;
/// The time axis has five intervals. They are whole minutes from this span on, and whole steps below it.
const MINUTES_FROM_SECONDS: u64 = 300;

struct Chart {
    title: &'static str,
    value: fn(&HistoryPoint) -> Option<f64>,
    /// Combines the values of a region's nodes.
    combine: fn(f64, f64) -> f64,
    label: fn(f64) -> String,
}

const CHARTS: [Chart; 4] = [
    Chart { title: "Announces/s", value: |it| Some(it.announces_per_second), combine: |a, b| a + b, label: number },
    Chart { title: "Latency (p99)", value: |it| it.p99_millis, combine: f64::max, label: duration },
    Chart { title: "Errors/s", value: |it| Some(it.errors_per_second), combine: |a, b| a + b, label: number },
    Chart { title: "Replication lag", value: |it| Some(it.lag_seconds? * 1e3), combine: f64::max, label: duration },
];

/// Values by Unix time in seconds.
type Series = BTreeMap<u64, f64>;

/// The visible period, in Unix seconds.
#[derive(Clone, Copy)]
struct Window {
    start: u64,
    end: u64,
}

impl Window {
    fn contains(self, time: u64) -> bool {
        (self.start..=self.end).contains(&time)
    }

    fn x(self, time: u64) -> f64 {
        LEFT + WIDTH * (time - self.start) as f64 / (self.end - self.start) as f64
    }
}

pub(super) fn content(report: &HistoryReport) -> Markup {
    let points = || report.nodes.iter().flat_map(|node| &node.points);
    // The newest step is left out until all nodes have recorded it, which would otherwise look like a drop.
    let end = (report.time_unix_millis / 1000).saturating_sub(2).max(MAX_SPAN_SECONDS);
    let age = end.saturating_sub(points().map(|point| point.time_unix_seconds).min().unwrap_or(end));
    let span = span_for(age);
    let window = Window { start: end - span, end };
    let failovers = points().filter(|point| point.failover).map(|point| point.time_unix_seconds);
    let failovers: BTreeSet<u64> = failovers.filter(|time| window.contains(*time)).collect();
    let mut regions: Vec<&str> = report.nodes.iter().map(|node| &*node.region).collect();
    regions.dedup();
    html! {
        h2 { "Last " @if span < MINUTES_FROM_SECONDS { (span) " seconds" } @else { (span / 60) " minutes" } }
        ul.legend {
            @for (index, region) in regions.iter().enumerate() {
                li { (swatch(&line_class(index), "M0 5h24")) (region) }
            }
            li { (swatch("failover", "M12 0v10")) "failover" }
            @if !report.missing.is_empty() { li.muted { "Without the history of " (report.missing.join(", ")) } }
        }
        div.charts {
            @for chart in &CHARTS {
                @let series: Vec<_> = regions.iter().map(|region| chart.series(report, region, window)).collect();
                (chart.draw(&series, &failovers, window))
            }
        }
    }
}

/// Returns the shortest span with round intervals that covers data of this age, in seconds.
fn span_for(age: u64) -> u64 {
    let unit = if age < MINUTES_FROM_SECONDS { 5 * HISTORY_STEP_SECONDS } else { MINUTES_FROM_SECONDS };
    age.clamp(1, MAX_SPAN_SECONDS).next_multiple_of(unit)
}

fn line_class(index: usize) -> String {
    format!("line s{}", index % STYLES)
}

fn swatch(class: &str, path: &str) -> Markup {
    html! { svg.swatch viewBox="0 0 24 10" aria-hidden="true" { path class=(class) d=(path) {} } }
}

impl Chart {
    fn series(&self, report: &HistoryReport, region: &str, window: Window) -> Series {
        let mut series = Series::new();
        let points = report.nodes.iter().filter(|node| node.region == region).flat_map(|node| &node.points);
        for point in points.filter(|point| window.contains(point.time_unix_seconds)) {
            if let Some(value) = (self.value)(point).filter(|value| value.is_finite() && *value >= 0.0) {
                series
                    .entry(point.time_unix_seconds)
                    .and_modify(|old| *old = (self.combine)(*old, value))
                    .or_insert(value);
            }
        }
        series
    }

    fn draw(&self, series: &[Series], failovers: &BTreeSet<u64>, window: Window) -> Markup {
        let peak = series.iter().flat_map(Series::values).copied().fold(0.0, f64::max);
        let top = axis_maximum(peak);
        let y = |value: f64| TOP + HEIGHT * (1.0 - value / top);
        let span = window.end - window.start;
        html! {
            figure {
                figcaption { (self.title) }
                svg viewBox=(VIEW_BOX) role="img" aria-label={ (self.title) ", at most " ((self.label)(peak)) } {
                    @for value in [0.0, top / 2.0, top] {
                        path.grid d={ "M" (LEFT) " " (y(value)) "h" (WIDTH) } {}
                        text.axis x=(LEFT - 6.0) y=(y(value) + 4.0) text-anchor="end" { ((self.label)(value)) }
                    }
                    @for ago in (0..=5).map(|fifths| span * fifths / 5) {
                        text.axis x=(window.x(window.end - ago)) y=(TOP + HEIGHT + 17.0) text-anchor="middle" {
                            @if ago == 0 { "now" } @else if span < MINUTES_FROM_SECONDS { "−" (ago) " s" } @else { "−" (ago / 60) " min" }
                        }
                    }
                    @for at in failovers {
                        path.failover d=(format!("M{:.1} {TOP}v{HEIGHT}", window.x(*at))) {
                            title { "Failover before " (time(at * 1000)) }
                        }
                    }
                    @for (index, series) in series.iter().enumerate() {
                        path class=(line_class(index)) d=(line(series, window, y)) {}
                    }
                }
            }
        }
    }
}

/// Returns an SVG path that is interrupted where points are missing. An isolated point is drawn as a dot.
fn line(series: &Series, window: Window, y: impl Fn(f64) -> f64) -> String {
    let mut path = String::new();
    let mut previous = None;
    for (&time, &value) in series {
        let is_adjacent = previous.replace(time).is_some_and(|previous| time - previous <= HISTORY_STEP_SECONDS);
        let (command, dot) = if is_adjacent { ("L", "") } else { ("M", "h0") };
        // Writing to a String does not fail.
        let _ = write!(path, "{command}{:.1} {:.1}{dot}", window.x(time), y(value));
    }
    path
}

/// Rounds up to 1, 2, 4 or 6 times a power of ten, whose halves are round too.
pub(super) fn axis_maximum(peak: f64) -> f64 {
    let power = 10f64.powf(peak.max(1.0).log10().floor());
    [1.0, 2.0, 4.0, 6.0].map(|step| step * power).into_iter().find(|top| *top >= peak).unwrap_or(10.0 * power)
}

fn duration(value: f64) -> String {
    match value {
        0.0 => "0".into(),
        1000.0.. => format!("{} s", count((value / 1e3).round() as u64)),
        _ => millis(Some(value)).replace(".00", ""),
    }
}

#[cfg(test)]
mod tests {
    use tidings_api::NodeHistory;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn node(id: &str, points: &[(u64, f64)]) -> NodeHistory {
        let point = |&(ago, value): &(u64, f64)| HistoryPoint {
            time_unix_seconds: NOW - ago,
            announces_per_second: value,
            p99_millis: Some(value),
            failover: ago == 20,
            ..HistoryPoint::default()
        };
        NodeHistory { id: id.into(), region: id[..2].into(), points: points.iter().map(point).collect() }
    }

    #[test]
    fn combines_regions_and_marks_failovers() {
        let nodes = vec![node("eu-1", &[(9000, 7.0), (50, 1.0), (20, 2.0), (10, 3.0)]), node("eu-2", &[(20, 5.0)])];
        let report = HistoryReport { time_unix_millis: NOW * 1000, nodes, missing: vec!["us-1".into()] };
        let window = Window { start: NOW - 320, end: NOW };
        let [sum, max] = [0, 1].map(|chart| CHARTS[chart].series(&report, "eu", window));
        assert_eq!([sum[&(NOW - 20)], max[&(NOW - 20)]], [7.0, 5.0]);
        assert_eq!(line(&sum, window, |value| value), "M332.0 1.0h0M362.0 7.0h0L372.0 3.0");
        let html = content(&report).into_string();
        assert!(html.contains("Last 60 minutes") && html.contains("history of us-1"), "{html}");
        assert_eq!(html.matches("Failover before").count(), CHARTS.len());
    }

    #[test]
    fn span_fits_the_data() {
        assert_eq!([0, 50, 51, 260, 301, 9000].map(span_for), [50, 50, 100, 300, 600, 3600]);
    }

    #[test]
    fn axis_covers_any_peak() {
        assert_eq!([0.0, 1.0, 1.1, 350.0, 600.0, 601.0].map(axis_maximum), [1.0, 1.0, 2.0, 400.0, 600.0, 1000.0]);
        let nodes = vec![node("eu-1", &[(30, f64::NAN), (20, f64::INFINITY), (10, -1.0)])];
        let html = content(&HistoryReport { time_unix_millis: NOW * 1000, nodes, missing: Vec::new() }).into_string();
        assert!(!html.contains("NaN") && !html.contains("inf"), "{html}");
    }
}
