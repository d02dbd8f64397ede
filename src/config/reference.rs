//! Setting metadata derived from the doc comments of [`Settings`], and the default configuration file.

use std::sync::LazyLock;

use itertools::Itertools;
use toml::{Table, Value};

use super::declare::{Key, Section, Tag};
use super::settings::{SECTIONS, Settings};

impl Section {
    /// Returns its description in Markdown.
    pub fn description(&self) -> String {
        unindent(self.docs)
    }
}

impl Key {
    /// Returns its description in Markdown.
    pub fn description(&self) -> String {
        unindent(self.docs.split_once("Example:").map_or(self.docs, |(docs, _)| docs))
    }

    /// Returns its example as TOML.
    pub fn example(&self) -> Option<&'static str> {
        Some(self.docs.split_once("Example:")?.1.trim().trim_matches('`'))
    }

    /// Returns its default as TOML, or `None` if it is unset by default.
    pub fn default_text(&self) -> Option<String> {
        let default = self.default_value();
        // Optional keys have an example. For `acl.mode`, which has none, "off" is an ordinary value.
        let is_unset = default.as_str() == Some("off") && self.example().is_some();
        (!is_unset).then(|| default.to_string())
    }

    /// Returns its valid range, such as `1s to 1h`.
    pub fn range_text(&self) -> Option<String> {
        self.range.as_ref().map(ToString::to_string)
    }

    pub(super) fn section(&self) -> &'static str {
        &self.name[..self.name.len() - self.key.len() - 1]
    }

    pub(super) fn default_value(&self) -> &'static Value {
        &DEFAULTS[self.section()][self.key]
    }

    /// Returns a valid value as TOML: the example, or else the default.
    pub(super) fn valid_text(&self) -> String {
        self.example().map_or_else(|| self.default_value().to_string(), String::from)
    }
}

fn unindent(docs: &str) -> String {
    docs.trim().lines().map(str::trim).join("\n")
}

/// Every key with its default value.
pub(super) static DEFAULTS: LazyLock<Table> =
    LazyLock::new(|| Table::try_from(Settings::default()).expect("the default settings have a TOML form"));

/// Renders the defaults of the [common](Tag::Common) settings as a documented TOML file, with unset keys commented out.
pub fn common_file() -> String {
    let mut file = render(|name| Tag::Common.marks(name));
    file.push_str(
        "\n# These are the most common settings. `tidings config --all` prints all of them.\n\
         # `tidings cluster init` and `tidings cluster join` write the settings that form a cluster.\n",
    );
    file
}

/// Renders all defaults as a documented TOML file, with unset keys commented out.
pub fn default_file() -> String {
    render(|_| true)
}

/// Renders the settings whose `section.key` is accepted by `includes`.
fn render(includes: impl Fn(&str) -> bool) -> String {
    let mut file = String::from(
        "# Default Tidings configuration. Omitted keys keep their defaults.\n\
         # `--set section.key=value` and TIDINGS_SECTION__KEY variables override this file.\n\
         # Durations and sizes need a unit (\"250ms\", \"64MiB\"). \"off\" unsets an optional key.\n",
    );
    for section in &SECTIONS {
        let keys: Vec<&Key> = section.keys.iter().filter(|key| includes(key.name)).collect();
        if keys.is_empty() {
            continue;
        }
        file.push('\n');
        comment(&mut file, &section.description());
        file.push_str(&format!("[{}]\n", section.name));
        for key in keys {
            let name = key.key;
            file.push('\n');
            comment(&mut file, &key.description());
            if let Some(range) = key.range_text() {
                comment(&mut file, &format!("Range: {range}."));
            }
            file.push_str(&match (key.default_text(), key.example()) {
                (Some(default), Some(example)) => format!("# Example: {example}\n{name} = {default}\n"),
                (Some(default), None) => format!("{name} = {default}\n"),
                (None, example) => format!("#{name} = {}\n", example.unwrap_or_default()),
            });
        }
    }
    file
}

/// Appends a doc comment as comment lines.
fn comment(file: &mut String, docs: &str) {
    for line in docs.trim().lines().filter(|line| !line.is_empty()) {
        file.push_str(&format!("# {}\n", line.replace('`', "")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Enables every key that is commented out.
    fn uncommented(file: &str) -> String {
        file.lines()
            .map(|line| match line.strip_prefix('#') {
                Some(key) if !key.starts_with(' ') => format!("{key}\n"),
                _ => format!("{line}\n"),
            })
            .collect()
    }

    #[test]
    fn sections_match_settings() {
        let mut listed: Vec<_> = Key::all().map(|key| (key.section(), key.key)).collect();
        listed.sort_unstable();
        let known: Vec<_> = DEFAULTS
            .iter()
            .flat_map(|(name, keys)| keys.as_table().unwrap().keys().map(|key| (name.as_str(), key.as_str())))
            .collect();
        assert_eq!(listed, known);
    }

    #[test]
    fn the_printed_file_parses_to_the_default() {
        for file in [common_file(), default_file()] {
            assert_eq!(toml::from_str::<Settings>(&file).unwrap(), Settings::default());
        }
    }

    #[test]
    fn uncommented_common_file_is_valid_and_has_only_the_common_settings() {
        let file = uncommented(&common_file());
        assert_eq!(toml::from_str::<Settings>(&file).unwrap().validate(), Ok(()));
        let mut printed = Vec::new();
        for (section, keys) in toml::from_str::<Table>(&file).unwrap() {
            printed.extend(keys.as_table().unwrap().keys().map(|key| format!("{section}.{key}")));
        }
        printed.sort_unstable();
        let mut expected = Vec::from_iter(Key::all().map(|key| key.name).filter(|name| Tag::Common.marks(name)));
        expected.sort_unstable();
        assert_eq!(printed, expected);
    }

    #[test]
    fn every_key_is_printed_below_a_comment() {
        let file = default_file();
        for key in Key::all().map(|key| key.key) {
            let lines: Vec<_> = file.lines().collect();
            let at = lines
                .iter()
                .position(|line| line.trim_start_matches('#').starts_with(&format!("{key} = ")))
                .unwrap_or_else(|| panic!("{key} is not printed"));
            assert!(lines[at - 1].starts_with("# "), "{key} has no comment");
        }
    }

    #[test]
    fn uncommented_default_file_is_valid() {
        let mut settings: Settings = toml::from_str(&uncommented(&default_file())).unwrap();
        // A tracker is either public or private.
        let mut private = settings.clone();
        private.private.enabled = true;
        (private.cluster.authority_dir, private.cluster.join_listen) = (None, None);
        assert_eq!(private.validate(), Ok(()));
        (settings.private, settings.unit3d) = Default::default();
        // A node either is the issuer or has one.
        let mut issuer = settings.clone();
        let mut member = settings.clone();
        issuer.cluster.keys_dir = issuer.cluster.authority_dir.as_ref().map(|dir| dir.join(&issuer.node.id));
        (issuer.cluster.issuer, member.cluster.authority_dir, member.cluster.join_listen) = (None, None, None);
        assert_eq!([issuer.validate(), member.validate()], [Ok(()), Ok(())]);
        assert!(settings.cluster.gossip_listen.is_some());
        assert!(
            !Table::try_from(settings).unwrap()["tls"].as_table().unwrap().values().any(|v| v.as_str() == Some("off"))
        );
    }

    #[test]
    fn every_example_parses() {
        for section in &SECTIONS {
            for key in section.keys {
                let file = format!("[{}]\n{} = {}", section.name, key.key, key.valid_text());
                if let Err(error) = toml::from_str::<Settings>(&file) {
                    panic!("{file}: {error}");
                }
            }
        }
    }
}
