//! docs/runbook.md has a section for each alert, and this version understands its commands and those of other pages.

use std::collections::BTreeSet;


use crate::slo::{alert_names, read, rules};

/// The parts of each section, in this order.
const PARTS: [&str; 6] =
    ["**Users notice**", "**Confirm**", "**Mitigate**", "**Fail over**", "**Verify**", "**Afterwards**"];

/// The sections of the runbook with a name of an alert, and their text.
pub fn sections(runbook: &str) -> Vec<(&str, &str)> {
    let sections = runbook.split("\n### Tidings").skip(1).map(|section| section.split_once('\n').unwrap());
    sections.map(|(name, text)| (name, text.split("\n## ").next().unwrap())).collect()
}

#[test]
fn every_alert_has_a_section_and_every_section_an_alert() {
    let (runbook, rules) = (read("docs/runbook.md"), rules());
    let described: Vec<String> = sections(&runbook).iter().map(|(name, _)| format!("Tidings{name}")).collect();
    let unique: BTreeSet<&String> = described.iter().collect();
    assert_eq!(unique.len(), described.len(), "a section is there twice");
    let alerts: BTreeSet<String> = alert_names(&rules).into_iter().map(str::to_owned).collect();
    let described: BTreeSet<String> = described.into_iter().collect();
    assert_eq!(alerts, described);
}

#[test]
fn every_section_says_what_to_do() {
    let runbook = read("docs/runbook.md");
    for (name, text) in sections(&runbook) {
        let mut rest = text;
        for part in PARTS {
            let found = rest.split_once(part);
            rest = found.unwrap_or_else(|| panic!("Tidings{name} lacks {part}, or has it in another place")).1;
        }
    }
}

#[test]
fn every_command_is_one_of_this_version() {
    for (page, with_spans, least) in [
        ("README.md", false, 5),
        ("docs/cluster.md", false, 3),
        ("docs/operations.md", false, 10),
        ("docs/runbook.md", true, 20),
    ] {
        let commands = commands_in(&read(page), with_spans);
        assert!(commands.len() >= least, "{page}: only these commands are found: {commands:#?}");
        for command in commands {
            if let Err(error) = tidings::command().try_get_matches_from(words(&command))
                && error.exit_code() != 0
            {
                panic!("{page}: {command}: {error}");
            }
        }
    }
}

/// The commands in the lines of code blocks that begin with `$`, and in the spans of code that have arguments.
fn commands_in(text: &str, with_spans: bool) -> Vec<String> {
    let joined = text.replace("\\\n", " ");
    let blocks = joined.lines().filter_map(|line| line.trim().strip_prefix("$ ")).map(str::to_owned);
    let spans = spans(&joined).filter(|span| with_spans && span.matches(' ').count() > 1);
    blocks.chain(spans).flat_map(|line| own_commands(&line)).collect()
}

/// The commands of this program in a line for a shell, also those in loops and containers, and those that cargo runs.
fn own_commands(line: &str) -> Vec<String> {
    let own = |command: &str| {
        let command = command.split(" | ").next()?.split(" > ").next()?.trim();
        let command = command.strip_prefix("do ").unwrap_or(command);
        let command = match command.strip_prefix("docker exec ") {
            Some(in_container) => in_container.split_once(' ')?.1,
            None => command,
        };
        let command = command.replace("cargo run -- ", "tidings ");
        command.starts_with("tidings ").then_some(command)
    };
    let line = line.split(" #").next().unwrap_or_default().replace(" && ", "; ").replace(" & ", "; ");
    line.split("; ").filter_map(own).collect()
}

/// The spans of code outside of blocks, each on one line.
pub fn spans(text: &str) -> impl Iterator<Item = String> {
    let outside = text.split("```").step_by(2).flat_map(|text| text.split('`').skip(1).step_by(2));
    outside.map(|span| span.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// As a shell splits a line with single quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (at, part) in line.split('\'').enumerate() {
        match at % 2 {
            0 => words.extend(part.split_whitespace().map(str::to_owned)),
            _ => words.push(part.to_owned()),
        }
    }
    words
}
