//! What an alert consists of.

/// A condition that an operator has to know about. Its section in docs/runbook.md is headed by its name.
#[derive(Clone, Debug)]
pub struct Alert {
    pub name: &'static str,
    pub severity: Severity,
    /// How long the expression must hold before the alert fires, as Prometheus writes durations.
    pub hold: &'static str,
    /// In PromQL.
    pub expr: String,
    /// One line, in which `{{ $labels.x }}` stands for a label of the expression.
    pub summary: String,
    /// What it means for users.
    pub description: &'static str,
}

impl Alert {
    /// One to act on now. `texts` are summary and description.
    pub fn page(name: &'static str, hold: &'static str, expr: impl Into<String>, texts: [&'static str; 2]) -> Self {
        Self::new(Severity::Page, name, hold, expr.into(), texts)
    }

    /// One for the next working day. `texts` are summary and description.
    pub fn ticket(name: &'static str, hold: &'static str, expr: impl Into<String>, texts: [&'static str; 2]) -> Self {
        Self::new(Severity::Ticket, name, hold, expr.into(), texts)
    }

    fn new(severity: Severity, name: &'static str, hold: &'static str, expr: String, texts: [&'static str; 2]) -> Self {
        let [summary, description] = texts;
        Self { name, severity, hold, expr, summary: summary.into(), description }
    }
}

/// How soon somebody has to look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Now, at any time of the day.
    Page,
    /// On the next working day.
    Ticket,
}

impl Severity {
    /// The value of the label `severity`.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Ticket => "ticket",
        }
    }
}
