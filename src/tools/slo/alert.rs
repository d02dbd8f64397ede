//! The alert rule type.

/// A Prometheus alerting rule. The runbook has a section for each alert name.
#[derive(Clone, Debug)]
pub(crate) struct Alert {
    pub name: &'static str,
    pub severity: Severity,
    /// The rule's `for` clause, as a Prometheus duration.
    pub hold: &'static str,
    /// The condition, in PromQL.
    pub expr: String,
    /// One-line summary. May contain `{{ $labels.x }}` templates.
    pub summary: String,
    /// The impact on users.
    pub description: &'static str,
}

impl Alert {
    /// Creates a paging alert. `texts` is `[summary, description]`.
    pub(crate) fn page(
        name: &'static str,
        hold: &'static str,
        expr: impl Into<String>,
        texts: [&'static str; 2],
    ) -> Self {
        Self::new(Severity::Page, name, hold, expr.into(), texts)
    }

    /// Creates a non-urgent alert. `texts` is `[summary, description]`.
    pub(crate) fn ticket(
        name: &'static str,
        hold: &'static str,
        expr: impl Into<String>,
        texts: [&'static str; 2],
    ) -> Self {
        Self::new(Severity::Ticket, name, hold, expr.into(), texts)
    }

    fn new(severity: Severity, name: &'static str, hold: &'static str, expr: String, texts: [&'static str; 2]) -> Self {
        let [summary, description] = texts;
        Self { name, severity, hold, expr, summary: summary.into(), description }
    }
}

/// The urgency of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    /// Needs immediate attention.
    Page,
    /// Can wait until the next working day.
    Ticket,
}

impl Severity {
    /// Returns the value of the `severity` label.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Ticket => "ticket",
        }
    }
}
