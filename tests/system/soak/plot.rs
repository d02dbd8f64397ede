//! The plot of a run: each node's peers, memory and replication lag.

use super::samples::{Sample, Samples};
use super::{CRASHING, Event, JOINING, NODES};

/// From the Okabe-Ito palette, which suits colour-blind readers.
const COLOURS: [&str; NODES.len()] = ["#0072b2", "#56b4e9", "#d55e00", "#e69f00", "#009e73"];
const LEFT: f64 = 50.0;
const RIGHT: f64 = 745.0;
const PANEL_HEIGHT: f64 = 130.0;
const PANEL_TOPS: [f64; 3] = [60.0, 235.0, 410.0];
const BOTTOM: f64 = PANEL_TOPS[2] + PANEL_HEIGHT;
const HEAD: &str = r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 585" width="760" height="585" role="img">
<title>Peers, memory and replication lag of five nodes over one hour</title>
<style>text { font: 13px system-ui, sans-serif; fill: #24292f } path { fill: none; stroke-linejoin: round }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } }</style>
"#;

fn x(minute: f64) -> f64 {
    LEFT + (RIGHT - LEFT) * minute / 60.0
}

fn text(x: f64, y: f64, anchor: &str, text: &str) -> String {
    format!("<text x=\"{x:.0}\" y=\"{y:.0}\" text-anchor=\"{anchor}\">{text}</text>\n")
}

fn path(commands: &str, colour: &str, width: f64) -> String {
    format!("<path d=\"{commands}\" stroke=\"{colour}\" stroke-width=\"{width}\"/>\n")
}

/// Draws a line per node. `ticks` are evenly spaced labels, and `height` places a sample from 0 to 1 between them.
fn panel(samples: &Samples, top: f64, title: &str, ticks: &[f64], height: impl Fn(&Sample) -> f64) -> String {
    let y = |height: f64| top + PANEL_HEIGHT * (1.0 - height.clamp(0.0, 1.0));
    let mut svg = text(0.0, top - 14.0, "start", &format!("<tspan font-weight=\"600\">{title}</tspan>"));
    for (at, tick) in ticks.iter().enumerate() {
        let y = y(at as f64 / (ticks.len() - 1) as f64);
        svg += &path(&format!("M{LEFT} {y:.0}H{RIGHT}"), "#8884", 1.0);
        svg += &text(LEFT - 8.0, y + 4.0, "end", &(*tick as f32).to_string());
    }
    for (node, colour) in NODES.iter().zip(COLOURS) {
        let points =
            samples.of(node, 0.0..60.0).into_iter().map(|it| format!("{:.0} {:.1}", x(it.minute), y(height(it))));
        svg += &path(&format!("M{}", Vec::from_iter(points).join(" ")), colour, 1.5);
    }
    svg
}

fn linear_panel(samples: &Samples, top: f64, title: &str, value: fn(&Sample) -> f64) -> String {
    let max = NODES.iter().flat_map(|node| samples.of(node, 0.0..60.0)).map(value).fold(1e-6, f64::max);
    let magnitude = 10f64.powf(max.log10().floor());
    let step = [0.2, 0.5, 1.0, 2.0].into_iter().map(|it| it * magnitude).find(|step| max / step <= 6.0).unwrap();
    let steps = (max / step).ceil();
    let ticks: Vec<f64> = (0..=steps as u32).map(|at| f64::from(at) * step).collect();
    panel(samples, top, title, &ticks, |it| value(it) / (steps * step))
}

pub(super) fn render(samples: &Samples, events: &[(f64, Event)]) -> String {
    let mut svg = HEAD.to_owned();
    for (at, (node, colour)) in NODES.iter().zip(COLOURS).enumerate() {
        let left = 390.0 + 75.0 * at as f64;
        svg += &path(&format!("M{left} 12h18"), colour, 3.0);
        svg += &text(left + 23.0, 16.0, "start", node);
    }
    for (at, &(minute, event)) in events.iter().enumerate() {
        // A fault lasts until the next event, which ends it.
        let until = events.get(at + 1).map_or(minute, |next| next.0);
        let (anchor, label) = match event {
            Event::Kill => ("end", format!("{CRASHING} killed")),
            Event::Cut => ("middle", "ap cut off".to_owned()),
            Event::Join => ("start", format!("{JOINING} joins")),
            Event::Restart | Event::Heal => continue,
        };
        let middle = x(minute.midpoint(until));
        let width = (x(until) - x(minute)).max(2.0).round();
        svg += &path(&format!("M{middle:.0} {}V{BOTTOM}", PANEL_TOPS[0] - 8.0), "#8883", width);
        svg += &text(middle, PANEL_TOPS[0] - 14.0, anchor, &label);
    }
    svg += &linear_panel(samples, PANEL_TOPS[0], "Peers, millions", |it| it.peers / 1e6);
    svg += &linear_panel(samples, PANEL_TOPS[1], "Resident memory, MB", |it| it.resident_bytes / 1e6);
    let ticks = [0.1, 1.0, 10.0, 100.0, 1000.0];
    let height = |it: &Sample| (it.lag.log10() + 1.0) / 4.0;
    svg += &panel(samples, PANEL_TOPS[2], "Replication lag, seconds", &ticks, height);
    for minute in (0..=60).step_by(10) {
        svg += &text(x(f64::from(minute)), BOTTOM + 20.0, "middle", &minute.to_string());
    }
    svg + &text(x(30.0), BOTTOM + 38.0, "middle", "Minutes") + "</svg>\n"
}
