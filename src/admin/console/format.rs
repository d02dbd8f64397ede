//! Formatting of numbers, times and table headers.

use std::time::{Duration, SystemTime};

use maud::{Markup, html};

pub fn table_head(columns: &[&str]) -> Markup {
    html! { thead { tr { @for name in columns { th scope="col" { (name) } } } } }
}

/// Formats a rate, with one decimal below 10 and none above.
pub(super) fn number(value: f64) -> String {
    match value {
        0.0 => "0".into(),
        value if value < 10.0 => format!("{value:.1}"),
        value => count(value.round() as u64),
    }
}

/// Formats an integer with thousands separators.
pub fn count(value: u64) -> String {
    let digits = value.to_string();
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push('\u{202f}');
        }
        out.push(digit);
    }
    out
}

pub(super) fn millis(value: Option<f64>) -> String {
    match value {
        None => "–".into(),
        Some(value) if value < 10.0 => format!("{value:.2} ms"),
        Some(value) => format!("{value:.0} ms"),
    }
}

/// Formats a duration in its two largest units.
pub fn uptime(seconds: u64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = seconds / 86_400;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {} s", seconds % 60),
        (0, _, _) => format!("{hours} h {} min", minutes % 60),
        _ => format!("{days} d {} h", hours % 24),
    }
}

/// Formats milliseconds since the Unix epoch as a UTC time.
pub(super) fn time(wall_millis: u64) -> String {
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(wall_millis));
    time.map_or_else(String::new, |time| humantime::format_rfc3339_seconds(time).to_string().replace('T', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_numbers_and_times() {
        assert_eq!([0.0, 0.25, 9.96, 1234.4].map(number), ["0", "0.2", "10.0", "1\u{202f}234"]);
        assert_eq!([7, 1_000_000].map(count), ["7", "1\u{202f}000\u{202f}000"]);
        assert_eq!([None, Some(0.214), Some(99.6)].map(millis), ["–", "0.21 ms", "100 ms"]);
        assert_eq!([59, 61, 3_720, 200_000].map(uptime), ["59 s", "1 min 1 s", "1 h 2 min", "2 d 7 h"]);
        assert_eq!(time(1_700_000_000_500), "2023-11-14 22:13:20Z");
    }
}
