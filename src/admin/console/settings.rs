//! The settings page.

use maud::{Markup, html};
use tidings_api::{Setting, SettingsReport, setting_text};

use super::format::{table_head, time};

pub(super) fn content(report: &SettingsReport) -> Markup {
    let (storable, others): (Vec<_>, Vec<_>) = report.settings.iter().partition(|setting| setting.storable);
    html! {
        h1 { "Settings" }
        p { "These can be changed on all nodes at once, with " code { "tidings config set" } "." }
        (table("Settings that the cluster can store", &storable))
        h2 { "Settings of " (report.node) }
        p { "These change with the node's settings file or variables, at its next start." }
        (table("Other settings", &others))
    }
}

fn table(caption: &str, settings: &[&Setting]) -> Markup {
    html! {
        table.cards {
            caption.skip { (caption) }
            (table_head(&["Setting", "In force", "From", "Notes"]))
            tbody { @for setting in settings { (row(setting)) } }
        }
    }
}

fn row(setting: &Setting) -> Markup {
    html! {
        tr {
            th.nowrap scope="row" { code { (setting.name) } }
            td data-label="In force" { (setting_text(&setting.value).replace(",\"", ", \"")) }
            td data-label="From" {
                span.nowrap { (setting.source) }
            }
            td data-label="Notes" {
                @if let Some(change) = &setting.change {
                    "Stored by " (change.author) " at " (time(change.time_unix_millis)) ": " (change.reason) ". "
                }
                @if let Some(own) = &setting.overrides { "It overrides " (own) ". " }
                @if let Some(note) = &setting.note { (note) }
            }
        }
    }
}
