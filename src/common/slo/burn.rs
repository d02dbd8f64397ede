//! Burn rates: how fast an error budget is spent, as a multiple of the speed that spends all of it in 30 days.
//!
//! Each has two windows: the long one shows that the loss matters, the short one that it is still going on, so that an
//! alert ends soon after its cause. See "Alerting on SLOs" in Google's SRE workbook.

use super::alert::Severity;

/// A burn rate that raises an alert.
#[derive(Clone, Copy, Debug)]
pub struct Burn {
    pub severity: Severity,
    /// The multiple of the speed that spends the budget in 30 days.
    pub rate: f64,
    /// As Prometheus writes durations.
    pub long: &'static str,
    /// A twelfth of it.
    pub short: &'static str,
}

/// 2 % of the budget within an hour, 5 % within six hours, 10 % within three days.
pub const BURNS: [Burn; 3] = [
    Burn { severity: Severity::Page, rate: 14.4, long: "1h", short: "5m" },
    Burn { severity: Severity::Page, rate: 6.0, long: "6h", short: "30m" },
    Burn { severity: Severity::Ticket, rate: 1.0, long: "3d", short: "6h" },
];

/// The windows of [`BURNS`] beyond the first five minutes, and that of the objectives themselves.
pub(super) const WINDOWS: [&str; 5] = ["30m", "1h", "6h", "3d", "30d"];
