//! Suggestions for misspelt names.

use itertools::Itertools;

use super::declare::{Key, Section};
use super::settings::SECTIONS;

/// Minimum Jaro-Winkler similarity for a suggestion.
const MIN_SIMILARITY: f64 = 0.75;

/// A hint for an unknown section. If `name` is a key, the hint names its section.
pub(super) fn section(name: &str) -> String {
    if let Some(home) = section_of(name) {
        return format!(": {name} belongs in [{home}]");
    }
    match nearest(name, SECTIONS.iter().map(|section| section.name)) {
        Some(near) => format!(": did you mean [{near}]?"),
        None => format!(": the sections are {}", SECTIONS.each_ref().map(|section| section.name).join(", ")),
    }
}

/// A hint for an unknown key of a known section.
pub(super) fn key(&Section { name: section, keys, .. }: &Section, name: &str) -> String {
    let keys = || keys.iter().map(|key| key.key);
    if let Some(home) = section_of(name) {
        return format!(": did you mean {home}.{name}?");
    }
    match nearest(name, keys()) {
        Some(near) => format!(": did you mean {section}.{near}?"),
        None => format!(": the keys of [{section}] are {}", keys().join(", ")),
    }
}

/// A hint for an unknown environment variable.
pub(super) fn variable(name: &str) -> String {
    let known: Vec<_> = Key::all().map(variable_name).collect();
    match nearest(name, known.iter().map(String::as_str)) {
        Some(near) => format!(": did you mean {near}?"),
        None => ": unset it, or name it TIDINGS_SECTION__KEY as in TIDINGS_ANNOUNCE__INTERVAL".into(),
    }
}

/// The environment variable of a key.
pub(super) fn variable_name(key: &Key) -> String {
    format!("TIDINGS_{}", key.name.replace('.', "__").to_uppercase())
}

/// The section that has a key of this name.
fn section_of(key: &str) -> Option<&'static str> {
    Key::all().find(|known| known.key == key).map(Key::section)
}

/// The candidate most similar to the name, if any is similar enough.
fn nearest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // The comparison is quadratic, and a name this long is not a typo.
    if name.len() > 64 {
        return None;
    }
    candidates
        .map(|candidate| (strsim::jaro_winkler(name, candidate), candidate))
        .filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, candidate)| candidate)
}
