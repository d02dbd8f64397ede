//! The code blocks of the guides, for tests that follow them.

use std::fs;

/// Returns a block of `docs/guide/PAGE.md`. The blocks of each language are numbered from 1.
pub fn block(page: &str, language: &str, number: usize) -> String {
    let text = fs::read_to_string(format!("{}/docs/guide/{page}.md", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let rest = text.split(&format!("```{language}\n")).nth(number).unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

/// Returns the commands of a `console` block that shows no output, without their prompts.
pub fn commands(page: &str, number: usize) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    for line in block(page, "console", number).lines() {
        match line.strip_prefix("# ").or(line.strip_prefix("$ ")) {
            Some(command) => commands.push(command.to_owned()),
            None => *commands.last_mut().unwrap() += &format!("\n{line}"),
        }
    }
    commands
}
