//! Setting metadata derived from the doc comments of [`Settings`], and the default configuration file.

use std::sync::LazyLock;

use documented::{Documented, DocumentedFields};
use toml::{Table, Value};

use super::events::Events;
use super::private::{Private, Unit3d};
use super::range::Range;
use super::settings::{
    Acl, Admin, Announce, Cluster, Emergency, Limits, Node, RateLimit, Settings, Slo, Telemetry, Tls,
};

/// A section of the configuration file.
pub struct Section {
    pub name: &'static str,
    /// Description in Markdown.
    pub docs: &'static str,
    pub(super) keys: &'static [&'static str],
    key_docs: &'static [&'static str],
}

/// The documentation of one setting.
pub struct KeyDocs {
    /// The key without its section.
    pub name: &'static str,
    /// Description in Markdown.
    pub docs: &'static str,
    /// The default as TOML, or `None` if the setting is unset by default.
    pub default: Option<String>,
    /// An example as TOML.
    pub example: Option<&'static str>,
    /// The valid range, such as `1s to 1h`.
    pub range: Option<String>,
}

impl Section {
    const fn of<T: Documented + DocumentedFields>(name: &'static str) -> Self {
        Self { name, docs: T::DOCS, keys: T::FIELD_NAMES, key_docs: T::FIELD_DOCS }
    }

    /// Returns the documentation of each key, in declaration order.
    pub fn documented_keys(&self) -> impl Iterator<Item = KeyDocs> {
        self.keys.iter().zip(self.key_docs).map(|(&name, &docs)| {
            let (docs, example) = match docs.split_once("Example:") {
                Some((docs, example)) => (docs.trim(), Some(example.trim().trim_matches('`'))),
                None => (docs, None),
            };
            let default = default_of(self.name, name);
            // Optional keys have an example. For `acl.mode`, which has none, "off" is an ordinary value.
            let is_unset = default.as_str() == Some("off") && example.is_some();
            let range = Range::of(&format!("{}.{name}", self.name)).map(Range::to_string);
            KeyDocs { name, docs, default: (!is_unset).then(|| default.to_string()), example, range }
        })
    }
}

/// Every section, in the order of [`Settings`].
pub static SECTIONS: [Section; 14] = [
    Section::of::<Node>("node"),
    Section::of::<Announce>("announce"),
    Section::of::<Tls>("tls"),
    Section::of::<Admin>("admin"),
    Section::of::<Limits>("limits"),
    Section::of::<RateLimit>("rate_limit"),
    Section::of::<Acl>("acl"),
    Section::of::<Private>("private"),
    Section::of::<Unit3d>("unit3d"),
    Section::of::<Events>("events"),
    Section::of::<Emergency>("emergency"),
    Section::of::<Cluster>("cluster"),
    Section::of::<Telemetry>("telemetry"),
    Section::of::<Slo>("slo"),
];

/// The settings that most operators need, as `section.key`, in the order of [`Settings`].
pub const COMMON_SETTINGS: [&str; 11] = [
    "node.id",
    "node.region",
    "node.data_dir",
    "announce.udp_listen",
    "announce.http_listen",
    "announce.interval",
    "tls.cert_file",
    "tls.key_file",
    "admin.listen",
    "private.enabled",
    "telemetry.otlp_endpoint",
];

/// Every key with its default value.
pub(super) static DEFAULTS: LazyLock<Table> =
    LazyLock::new(|| Table::try_from(Settings::default()).expect("the default settings have a TOML form"));

/// Returns the default of a key. Panics if the key does not exist.
pub(super) fn default_of(section: &str, key: &str) -> &'static Value {
    &DEFAULTS[section][key]
}

/// Returns a valid value as TOML: the key's documented example, or its default.
pub(super) fn example_of(section: &str, key: &str) -> String {
    SECTIONS
        .iter()
        .filter(|candidate| candidate.name == section)
        .flat_map(Section::documented_keys)
        .find_map(|docs| docs.example.filter(|_| docs.name == key))
        .map_or_else(|| DEFAULTS[section].get(key).map(ToString::to_string).unwrap_or_default(), String::from)
}

/// Renders the defaults of the [`COMMON_SETTINGS`] as a documented TOML file, with unset keys commented out.
pub fn common_file() -> String {
    let mut file = render(|name| COMMON_SETTINGS.contains(&name));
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
        let keys: Vec<KeyDocs> =
            section.documented_keys().filter(|key| includes(&format!("{}.{}", section.name, key.name))).collect();
        if keys.is_empty() {
            continue;
        }
        file.push('\n');
        comment(&mut file, section.docs);
        file.push_str(&format!("[{}]\n", section.name));
        for KeyDocs { name, docs, default, example, range } in keys {
            file.push('\n');
            comment(&mut file, docs);
            if let Some(range) = range {
                comment(&mut file, &format!("Range: {range}."));
            }
            file.push_str(&match (default, example) {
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
        let mut listed: Vec<_> = SECTIONS.iter().flat_map(|s| s.keys.iter().map(|key| (s.name, *key))).collect();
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
        let mut expected = COMMON_SETTINGS;
        expected.sort_unstable();
        assert_eq!(printed, expected);
    }

    #[test]
    fn every_key_is_printed_below_a_comment() {
        let file = default_file();
        for key in SECTIONS.iter().flat_map(|section| section.keys) {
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
                let file = format!("[{}]\n{key} = {}", section.name, example_of(section.name, key));
                if let Err(error) = toml::from_str::<Settings>(&file) {
                    panic!("{file}: {error}");
                }
            }
        }
    }
}
