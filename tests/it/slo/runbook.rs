//! Checks that the runbook covers every alert and that documented commands parse.

use std::collections::BTreeSet;

use crate::slo::{alert_names, read, rules};

/// Returns the heading and the text of each section about a condition or an alert.
pub fn sections(runbook: &str) -> Vec<(&str, &str)> {
    let sections = runbook.split("\n### ").skip(1).map(|section| section.split_once('\n').unwrap());
    sections.map(|(name, text)| (name, text.split("\n## ").next().unwrap())).collect()
}

#[test]
fn runbook_names_exactly_the_alerts() {
    let runbook = read("docs/guide/runbook.md");
    let headings: BTreeSet<_> = sections(&runbook).into_iter().map(|(name, _)| name).collect();
    assert_eq!(headings.len(), sections(&runbook).len(), "duplicate section");
    let rules = rules();
    let words = runbook.split(|c: char| !c.is_ascii_alphabetic());
    let named: BTreeSet<_> = words.filter(|word| word.starts_with("Tidings") && *word != "Tidings").collect();
    assert_eq!(named, BTreeSet::from_iter(alert_names(&rules)));
}

#[test]
fn rules_name_existing_conditions() {
    let runbook = read("docs/guide/runbook.md");
    let rules = rules();
    let matchers = rules.split("{condition").skip(1).map(|rest| rest.split('"').nth(1).unwrap());
    for condition in matchers.flat_map(|matcher| matcher.split('|')) {
        assert!(sections(&runbook).iter().any(|(name, _)| *name == condition), "{condition}");
    }
}

#[test]
fn documented_commands_parse() {
    let guides = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guide")).unwrap();
    let guides = guides.map(|entry| format!("docs/guide/{}", entry.unwrap().file_name().display()));
    let mut total = 0;
    for page in guides.filter(|page| page.ends_with(".md")).chain(["README.md".into()]) {
        let (with_spans, min) = match page.as_str() {
            "README.md" => (false, 2),
            "docs/guide/cluster.md" => (false, 3),
            "docs/guide/runbook.md" => (true, 20),
            _ => (false, 0),
        };
        let commands = commands_in(&read(&page), with_spans);
        assert!(commands.len() >= min, "{page}: too few commands: {commands:#?}");
        total += if min == 0 { commands.len() } else { 0 };
        for command in commands {
            let is_edge = command.starts_with("tidings-edge ");
            let definition = if is_edge { tidings::edge::command() } else { tidings::command() };
            if let Err(error) = definition.try_get_matches_from(words(&command))
                && error.exit_code() != 0
            {
                panic!("{page}: {command}: {error}");
            }
        }
    }
    assert!(total >= 10, "only {total} commands in the other guides");
}

/// Extracts commands from the lines with a prompt and, optionally, from inline code with arguments.
fn commands_in(text: &str, with_spans: bool) -> Vec<String> {
    let joined = text.replace("\\\n", " ");
    let lines = joined.lines().map(str::trim);
    let blocks = lines.filter_map(|line| line.strip_prefix("$ ").or(line.strip_prefix("# "))).map(str::to_owned);
    let spans = spans(&joined).filter(|span| with_spans && span.matches(' ').count() > 1);
    blocks.chain(spans).flat_map(|line| own_commands(&line)).collect()
}

/// Extracts the invocations of both binaries from a shell line, including loops, containers and `cargo demo`.
fn own_commands(line: &str) -> Vec<String> {
    let own = |command: &str| {
        let command = command.split(" | ").next()?.split(" > ").next()?.split(" < ").next()?.trim();
        let command = command.strip_prefix("do ").unwrap_or(command);
        let command = if let Some(in_container) = command.strip_prefix("docker exec ") {
            in_container.split_once(' ')?.1.to_owned()
        } else if let Some(in_service) = command.strip_prefix("docker compose run --rm ") {
            let in_service = in_service.strip_prefix("-T ").unwrap_or(in_service);
            let in_service = match in_service.strip_prefix("-v ") {
                Some(with_volume) => with_volume.split_once(' ')?.1,
                None => in_service,
            };
            // The image's entry point is the binary.
            format!("tidings {}", in_service.split_once(' ')?.1)
        } else if let Some(in_pod) = command.strip_prefix("kubectl exec ") {
            in_pod.split_once(" -- ")?.1.to_owned()
        } else {
            command.replace("cargo demo", "tidings demo")
        };
        (command.starts_with("tidings ") || command.starts_with("tidings-edge ")).then_some(command)
    };
    let line = line.split(" #").next().unwrap_or_default().replace(" && ", "; ").replace(" & ", "; ");
    line.split("; ").filter_map(own).collect()
}

/// Returns the inline code spans, with whitespace normalised.
pub fn spans(text: &str) -> impl Iterator<Item = String> {
    let outside = text.split("```").step_by(2).flat_map(|text| text.split('`').skip(1).step_by(2));
    outside.map(|span| span.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Splits a line into shell words, honouring quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quote = None;
    for c in line.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            None if c == '"' || c == '\'' => quote = Some(c),
            None if c.is_whitespace() => words.push(String::new()),
            _ => words.last_mut().unwrap().push(c),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}
