//! The settings that a cluster stores once for all its nodes, and their precedence over a node's own.

use std::collections::BTreeMap;

use super::error::{Origin, Problem};
use super::settings::{AccessMode, Settings};
use super::{layers, load};

/// Stored values by `section.key`, each written as TOML.
pub type Stored = BTreeMap<String, String>;

/// The one setting that [stays stored](Settings::with_stored) until an explicit value replaces it.
pub const ACL_MODE: &str = "acl.mode";

macro_rules! storable {
    ($($section:ident.$key:ident,)*) => {
        /// The settings that can be stored, which are those that a running node can change.
        pub const STORABLE: &[&str] = &[$(concat!(stringify!($section), ".", stringify!($key))),*];

        fn copy(name: &str, from: &Settings, to: &mut Settings) {
            match name {
                $(concat!(stringify!($section), ".", stringify!($key)) => {
                    to.$section.$key.clone_from(&from.$section.$key)
                })*
                _ => {}
            }
        }
    };
}

storable! {
    acl.mode,
    announce.interval,
    announce.min_interval,
    announce.peer_ttl,
    announce.webtorrent_interval,
    announce.max_numwant,
    announce.public_stats,
    announce.full_scrape,
    rate_limit.requests_per_second,
    rate_limit.torrent_announces_per_second,
    rate_limit.burst,
    rate_limit.exempt_networks,
    emergency.interval,
    emergency.max_requests_per_second,
    telemetry.otlp_endpoint,
    telemetry.sample_ratio,
    telemetry.slow_threshold,
}

/// Returns the OpenTelemetry variables that take precedence over a setting unless it is stored, strongest first.
pub fn otel_variables(name: &str) -> &'static [&'static str] {
    match name {
        "telemetry.otlp_endpoint" => {
            &["OTEL_TRACES_EXPORTER", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"]
        }
        "telemetry.sample_ratio" => &["OTEL_TRACES_SAMPLER_ARG", "OTEL_TRACES_SAMPLER"],
        _ => &[],
    }
}

/// The source of each setting that is not a default, by `section.key`.
#[derive(Clone, Debug, Default)]
pub struct Origins(pub BTreeMap<String, Origin>);

/// Settings are equal if their values are.
impl PartialEq for Origins {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// Returns the default settings with one value, which is written as for `--set`.
fn parse(name: &str, text: &str) -> Result<Settings, Problem> {
    let assignment = layers::parse_flag(&format!("{}={text}", storable(name)?))?;
    load::assign(&mut super::reference::DEFAULTS.clone(), &assignment)
}

fn storable(name: &str) -> Result<&str, Problem> {
    if STORABLE.contains(&name) {
        return Ok(name);
    }
    let (section, key) = name.split_once('.').unwrap_or((name, ""));
    layers::find_key(layers::find_section(section)?, key)?;
    Err(Problem::NotStorable(name.into()))
}

/// Whether a URL has no part in which a collector takes a credential.
fn is_plain_url(url: &str) -> bool {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    let is_plain = |it: char| it.is_ascii_graphic() && !"@?#".contains(it);
    rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with(['/', ':']) && rest.chars().all(is_plain))
}

impl Settings {
    /// Returns the settings in force on a node that has these of its own. Stored values win.
    ///
    /// It never fails. A value that this release cannot read is skipped. Values that were stored on two sides of a cut, or
    /// that suit only other hosts, are fitted to the rest.
    pub fn with_stored(&self, stored: &Stored) -> Self {
        let mut settings = self.clone();
        for (name, text) in stored {
            if let Ok(parsed) = parse(name, text) {
                copy(name, &parsed, &mut settings);
            }
        }
        if stored.keys().any(|name| name.starts_with("announce.")) {
            settings.fit_announce();
        }
        settings
    }

    /// Validates changes to the `stored` values together, on a node that has these settings of its own. `None` removes a
    /// value. Returns the changes in the form in which they are stored.
    ///
    /// # Errors
    /// If a setting is unknown or cannot be stored, or a value is invalid or conflicts with another.
    pub fn check_changes(
        &self,
        stored: &Stored,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<BTreeMap<String, Option<String>>, Problem> {
        let mut settings = self.with_stored(stored);
        let mut normal = BTreeMap::new();
        for (name, text) in changes {
            let parsed = text.as_ref().map(|text| parse(name, text)).transpose()?;
            if parsed.as_ref().and_then(|it| it.telemetry.otlp_endpoint.as_deref()).is_some_and(|it| !is_plain_url(it))
            {
                return Err(Problem::SecretUrl);
            }
            if parsed.as_ref().is_some_and(|it| it.acl.mode == AccessMode::Deny) {
                return Err(Problem::StoredDeny);
            }
            copy(storable(name)?, parsed.as_ref().unwrap_or(self), &mut settings);
            normal.insert(name.clone(), parsed.and_then(|it| it.get(name)).map(|value| value.to_string()));
        }
        settings.validate_storable()?;
        Ok(normal)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn clustered() -> Settings {
        let flags = ["gossip_listen=127.0.0.1:1", "rpc_listen=127.0.0.1:2", "secret_file=secret"];
        crate::load(None, [], &flags.map(|flag| format!("cluster.{flag}"))).unwrap()
    }

    fn check(stored: &[(&str, &str)], changes: &str) -> Result<Vec<String>, String> {
        let stored = stored.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
        let change = |text: &str| match text.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (text.to_owned(), None),
        };
        let normal = clustered().check_changes(&stored, &changes.split(' ').map(change).collect());
        Ok(normal.map_err(|error| error.to_string())?.into_values().flatten().collect())
    }

    #[test]
    fn changes_are_validated_together() {
        assert_eq!(check(&[], "announce.interval=60m announce.peer_ttl=2h").unwrap(), ["\"1h\"", "\"2h\""]);
        let hourly = [("announce.interval", "1h"), ("announce.peer_ttl", "2h")];
        assert!(check(&hourly, "announce.interval announce.peer_ttl").unwrap().is_empty());
        for (stored, changes, cause) in [
            (&[][..], "announce.interval=1h", "requires at least 5360s"),
            (&hourly, "announce.peer_ttl", "requires at least"),
            (&[], "announce.interval=60", "missing unit"),
            (&[], "announce.max_numwant=9000", "does not fit"),
            (&[], "announce.intervall=1h", "announce.interval"),
            (&[], "acl.mode=deny", "denied-torrents"),
            (&[], "node.id=other", "settings file"),
            (&[], "cluster.secret_file", "settings file"),
            (&[], "telemetry.sample_ratio=2", "expected 0.0"),
            (&[], "telemetry.otlp_endpoint=https://ann:hunter2@collector", "OTEL_EXPORTER_OTLP_HEADERS"),
            (&[], "telemetry.otlp_endpoint=https://collector/?key=hunter2", "OTEL_EXPORTER_OTLP_HEADERS"),
        ] {
            let error = check(stored, changes).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{changes}: {error}");
        }
    }

    #[test]
    fn every_default_can_be_stored() {
        let defaults = Settings::default();
        let stored: Stored = STORABLE.iter().map(|it| ((*it).into(), defaults.get(it).unwrap().to_string())).collect();
        assert!(stored.iter().all(|(name, text)| parse(name, text).unwrap() == defaults));
    }

    proptest! {
        #![proptest_config(crate::proptest_config())]

        #[test]
        fn any_stored_values_yield_valid_settings(
            numbers in prop::array::uniform4(prop::option::of(0..40_000u32)),
            is_private: bool,
            junk in ".*",
        ) {
            let names = [("interval", "s"), ("min_interval", "s"), ("peer_ttl", "s"), ("max_numwant", "")];
            let row = |((key, unit), number): ((_, _), Option<u32>)| Some((format!("announce.{key}"), format!("{}{unit}", number?)));
            let mut stored: Stored = names.into_iter().zip(numbers).filter_map(row).collect();
            stored.extend([("announce.full_scrape".into(), "true".into()), (junk.clone(), junk)]);
            let mut own = clustered();
            own.private.enabled = is_private;
            prop_assert_eq!(own.with_stored(&stored).validate(), Ok(()));
        }
    }
}
