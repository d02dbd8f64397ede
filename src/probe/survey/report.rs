//! Text and JSON rendering of a survey.

use std::collections::BTreeSet;

use comfy_table::{Table, presets};
use serde_json::{Value, json};
use tidings_protocol::Family;
use tidings_protocol::client::Scheme;

use super::plan::{FAMILIES, SCHEMES};
use super::{Check, Grade, Survey};

impl Survey<'_> {
    /// Returns whether the survey passed, and a one-line summary.
    pub fn verdict(&self) -> (bool, String) {
        let graded = |grade| self.checks.iter().filter(move |check| check.grade == grade);
        let failures: Vec<String> = graded(Grade::Failed).map(Check::describe).collect();
        if !failures.is_empty() {
            return (false, failures.join("; "));
        }
        let passed = self.checks.iter().filter(|check| check.has_passed()).count();
        if passed == 0 {
            return (false, "no listener can be probed from this host; pass the public URLs with --target".into());
        }
        let mut text = format!("{passed} of {} probes passed", self.checks.len());
        for (grade, words) in [(Grade::Lossy, "of them with loss"), (Grade::Skipped, "skipped")] {
            if let count @ 1.. = graded(grade).count() {
                text += &format!(", {count} {words}");
            }
        }
        (true, text)
    }

    /// Renders a row for each node and family, a column for each transport, and a line for everything that is not `ok`.
    pub fn table(&self) -> String {
        let is_offered = |scheme: &Scheme| self.checks.iter().any(|check| check.endpoint.scheme == *scheme);
        let schemes: Vec<Scheme> = SCHEMES.into_iter().filter(is_offered).collect();
        let transports = schemes.iter().map(|scheme| scheme.as_str().to_uppercase());
        let header = ["NODE".into(), "FAMILY".into()].into_iter().chain(transports);
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_header(header.collect::<Vec<String>>());
        for node in &self.nodes.0 {
            for family in FAMILIES.into_iter().filter(|it| self.checks.iter().any(|check| check.endpoint.family == *it))
            {
                let mut row = vec![node.id.clone(), family.label().to_owned()];
                row.extend(schemes.iter().map(|scheme| self.cell(&node.id, family, *scheme)));
                table.add_row(row);
            }
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        let mut out = table.trim_fmt() + "\n\n";
        for check in self.checks.iter().filter(|check| check.grade > Grade::Ok) {
            out += &format!("{}: {}\n", check.grade.label(), check.describe());
        }
        for note in self.notes() {
            out += &format!("{note}\n");
        }
        out
    }

    /// Renders the object printed by `tidings probe --json`.
    pub fn json(&self) -> Value {
        let checks = self.checks.iter().map(|check| {
            json!({
                "node": check.endpoint.node.id,
                "transport": check.endpoint.scheme.as_str(),
                "family": check.endpoint.family.label(),
                "result": check.grade.label(),
                "detail": check.detail,
                "probe": check.json,
            })
        });
        let (ok, verdict) = self.verdict();
        json!({
            "ok": ok,
            "verdict": verdict,
            "checks": checks.collect::<Vec<_>>(),
            "notes": self.notes(),
        })
    }

    /// Shows the worst of a node's listeners.
    fn cell(&self, node: &str, family: Family, scheme: Scheme) -> String {
        let checks = self.checks.iter().filter(|Check { endpoint, .. }| {
            endpoint.node.id == node && endpoint.family == family && endpoint.scheme == scheme
        });
        let Some(check) = checks.max_by_key(|check| check.grade) else { return "-".into() };
        let word = if check.grade == Grade::Failed { "FAILED" } else { check.grade.label() };
        match check.loss.filter(|loss| loss.lost > 0) {
            Some(loss) => format!("{word} ({:.0} % loss)", loss.ratio() * 100.0),
            None => word.into(),
        }
    }

    /// Says what was left out, and why.
    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for node in &self.nodes.0 {
            let skipped = self.checks.iter().filter(|it| it.grade == Grade::Skipped && it.endpoint.node.id == node.id);
            let reasons: BTreeSet<_> = skipped.map(|check| (check.endpoint.family.label(), &check.detail)).collect();
            notes.extend(
                reasons.into_iter().map(|(family, reason)| format!("skipped: {} over {family}: {reason}", node.id)),
            );
            for setting in node.listeners.iter().flat_map(|listeners| &listeners.indirect) {
                notes.push(format!("skipped: {setting} of {}: it needs a proxy or a client certificate", node.id));
            }
        }
        if self.is_reduced {
            notes.push(
                "The tracker is private or has an allow list, so only the swarms of health checks were used. \
                 Credentials and peer lists were not checked."
                    .into(),
            );
        }
        notes
    }
}

impl Check<'_> {
    fn describe(&self) -> String {
        let endpoint = &self.endpoint;
        format!("{} over {}, {}: {}", endpoint.node.id, endpoint.scheme.as_str(), endpoint.family.label(), self.detail)
    }
}

impl Grade {
    const fn label(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::Ok => "ok",
            Self::Lossy => "lossy",
            Self::Failed => "failed",
        }
    }
}
