//! The top-level help, which lists the subcommands in groups. clap itself has only one heading for them.

use std::fmt::Write;

use clap::Command;

/// Headings and their subcommands.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Run", &["demo", "serve", "config"]),
    ("Manage", &["cluster", "acl", "private", "events"]),
    ("Observe and debug", &["status", "torrents", "lookup", "trace", "doctor"]),
    ("Test a tracker", &["probe", "load"]),
    ("Other", &["generate", "help"]),
];

/// clap adds this subcommand only when it builds the command.
const HELP_SUMMARY: &str = "Print the help of a command";

pub(crate) fn with_groups(command: Command) -> Command {
    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        // Writing to a string cannot fail.
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for name in names {
            let summary = match command.find_subcommand(name).and_then(Command::get_about) {
                Some(about) => about.to_string(),
                None if *name == "help" => HELP_SUMMARY.to_owned(),
                // The binary was built without this command's feature.
                None => continue,
            };
            let _ = writeln!(template, "  {literal}{name:<11}{literal:#}{summary}");
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subcommand_is_in_one_group() {
        let mut command = crate::command();
        command.build();
        let mut defined: Vec<_> = command.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined);
    }
}
