//! Layout and navigation shared by all console pages.

use maud::{Markup, html};
use strum::{IntoStaticStr, VariantArray};
use tidings_config::Settings;

use crate::response::document;

/// A page of the console. The name of the variant is its title.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(const_into_str)]
pub(super) enum View {
    Overview,
    Partitions,
    Network,
    Torrents,
    Lookup,
    /// Only in private mode.
    Users,
    Events,
    Traces,
    Settings,
}

impl View {
    /// The last segment of the page's path.
    pub(super) fn name(self) -> String {
        if self == Self::Overview { String::new() } else { self.into_str().to_lowercase() }
    }
}

/// Renders a full page. `live` is the path of the event stream that updates its content, if any.
pub(super) fn page(settings: &Settings, view: View, live: Option<&str>, content: &Markup) -> Markup {
    let node = &settings.node.id;
    let views = View::VARIANTS.iter().copied().filter(|view| *view != View::Users || settings.private.enabled);
    let head = html! {
        link rel="icon" href="/console/icon.svg";
        link rel="stylesheet" href="/console/console.css";
        script src="/console/console.js" defer {}
    };
    let body = html! {
        a.skip href="#main" { "Skip to content" }
        header {
            p.brand { img src="/console/icon.svg" alt="" width="22" height="22"; strong { "Tidings" } " at " (node) }
            nav aria-label="Views" {
                @for other in views {
                    a href={ "/console/" (other.name()) } aria-current=[(other == view).then_some("page")] {
                        (other.into_str())
                    }
                }
            }
            p #live.muted { @if live.is_some() { "snapshot" } }
        }
        main #main tabindex="-1" data-live=[live] { (content) }
    };
    document(&format!("{} – {node} – Tidings", view.into_str()), &head, &body)
}
