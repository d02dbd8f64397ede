//! The commands in the README, for tests that run them.

use std::sync::LazyLock;

/// Read at run time, so that an edit of the README does not rebuild every test.
static README: LazyLock<String> =
    LazyLock::new(|| std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../README.md")).unwrap());

/// A command and the output that the README shows for it.
#[derive(Debug)]
pub struct Step {
    pub command: String,
    pub output: Vec<&'static str>,
}

/// Returns the steps of the first `console` block under a second-level heading.
pub fn steps(heading: &str) -> Vec<Step> {
    let (_, section) = README.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("no {heading:?}"));
    steps_in(section)
}

/// Returns the steps of the first `console` block in some Markdown.
pub fn steps_in(section: &'static str) -> Vec<Step> {
    let (block, _) = section.split_once("```console\n").unwrap().1.split_once("```").unwrap();
    let mut steps: Vec<Step> = Vec::new();
    for line in block.lines() {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => steps.push(Step { command: command.to_owned(), output: Vec::new() }),
            (None, Some(step)) if step.command.ends_with('\\') => step.command += &format!("\n{line}"),
            (None, step) => step.unwrap().output.push(line),
        }
    }
    steps
}
