//! The settings file of `tidings-edge`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use humantime::format_duration;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use tidings_protocol::client::TrackerUrl;

use crate::plans::{PlanError, PlanSettings};
use crate::pop::HealthPolicy;

/// Annotated example of the edge settings file.
pub const EXAMPLE: &str = include_str!("example.toml");

/// Settings of a PoP agent, documented in [`EXAMPLE`].
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EdgeSettings {
    #[serde(deserialize_with = "tracker_urls")]
    pub(crate) targets: Vec<TrackerUrl>,
    pub(crate) node: String,
    pub(crate) admin: String,
    pub(crate) drain_file: PathBuf,
    #[serde(deserialize_with = "optional_addr")]
    pub(crate) metrics_listen: Option<SocketAddr>,
    #[serde(default)]
    pub(crate) other_sites: Vec<SocketAddr>,
    #[serde(default)]
    pub webhook_url: String,
    pub(crate) check: CheckSettings,
    pub(crate) bird: BirdSettings,
    pub(crate) plans: Option<PlanSettings>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CheckSettings {
    rise: u32,
    fall: u32,
    #[serde(with = "humantime_serde")]
    interval: Duration,
    #[serde(with = "humantime_serde")]
    fast_interval: Duration,
    #[serde(with = "humantime_serde")]
    pub timeout: Duration,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BirdSettings {
    pub socket: PathBuf,
    pub preferred: Vec<String>,
    #[serde(default)]
    pub fallback: Vec<String>,
}

/// Failure to load an edge or DNS settings file.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("cannot read {}: {error}", path.display())]
    Read { path: PathBuf, error: std::io::Error },
    #[error("{}:{line}: {}", path.display(), error.message().replace('\n', ", "))]
    Parse { path: PathBuf, line: usize, error: Box<toml::de::Error> },
    #[error("{}: {reason}", path.display())]
    Invalid { path: PathBuf, reason: String },
}

impl EdgeSettings {
    /// Reads and validates a settings file.
    pub fn load(path: &Path) -> Result<Self, SettingsError> {
        load(path, Self::check)
    }

    /// Returns the `[plans]` section, or [`PlanError::NotConfigured`].
    pub fn plans(&self) -> Result<&PlanSettings, PlanError> {
        self.plans.as_ref().ok_or(PlanError::NotConfigured)
    }

    pub(crate) fn health_policy(&self) -> HealthPolicy {
        let CheckSettings { rise, fall, interval, fast_interval, .. } = self.check;
        HealthPolicy { rise, fall, interval, fast_interval }
    }

    fn check(&self) -> Result<(), String> {
        let CheckSettings { rise, fall, interval, fast_interval, timeout } = self.check;
        for (key, value) in [("check.rise", rise), ("check.fall", fall)] {
            if !(1..=100).contains(&value) {
                return Err(format!("{key} must be between 1 and 100, got {value}"));
            }
        }
        check_duration("check.interval", interval, Duration::from_millis(100), Duration::from_secs(60))?;
        check_duration("check.fast_interval", fast_interval, Duration::from_millis(10), Duration::from_secs(60))?;
        check_duration("check.timeout", timeout, Duration::from_millis(10), Duration::from_secs(10))?;
        if self.targets.is_empty() {
            return Err("targets must contain at least one URL, such as udp://198.51.100.1:6969".into());
        }
        if !self.other_sites.is_empty() && self.metrics_listen.is_none_or(|addr| addr.ip().is_loopback()) {
            return Err("with other_sites, metrics_listen must be reachable from them, as 0.0.0.0:7081 is".into());
        }
        if let Some(name) = self.bird.preferred.iter().chain(&self.bird.fallback).find(|name| !is_symbol(name)) {
            return Err(format!("invalid BIRD protocol name {name:?}"));
        }
        if let Some(plans) = &self.plans {
            plans.check(&self.node)?;
        }
        let withdraws = self.plans.is_some() || !self.other_sites.is_empty();
        if withdraws && self.bird.fallback.is_empty() && !self.bird.preferred.is_empty() {
            return Err("bird.fallback is required with other_sites or [plans]".into());
        }
        Ok(())
    }
}

pub(crate) fn load<T: DeserializeOwned>(path: &Path, check: fn(&T) -> Result<(), String>) -> Result<T, SettingsError> {
    let text =
        tidings_common::text::read_to_string(path).map_err(|error| SettingsError::Read { path: path.into(), error })?;
    let settings = toml::from_str(&text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        SettingsError::Parse { path: path.into(), line, error: Box::new(error) }
    })?;
    check(&settings).map_err(|reason| SettingsError::Invalid { path: path.into(), reason })?;
    Ok(settings)
}

pub(crate) fn check_duration(key: &str, value: Duration, min: Duration, max: Duration) -> Result<(), String> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    let [value, min, max] = [value, min, max].map(format_duration);
    Err(format!("{key} must be between {min} and {max}, got {value}"))
}

fn tracker_urls<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<TrackerUrl>, D::Error> {
    let parse = |url: String| url.parse().map_err(|error| D::Error::custom(format!("invalid target {url:?}: {error}")));
    Vec::deserialize(deserializer)?.into_iter().map(parse).collect()
}

fn optional_addr<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        "" => Ok(None),
        addr => addr.parse().map(Some).map_err(|_| D::Error::custom("expected IP:PORT, or \"\" to disable")),
    }
}

/// Whether `name` is a BIRD symbol. Prevents command injection through the settings.
fn is_symbol(name: &str) -> bool {
    let first = |c: char| c.is_ascii_alphabetic() || c == '_';
    name.starts_with(first) && name.len() <= 64 && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_example_and_explains_errors() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("edge.toml");
        let load = |text: &str| {
            std::fs::write(&path, text).unwrap();
            EdgeSettings::load(&path)
        };
        let settings = load(EXAMPLE).unwrap();
        assert_eq!((settings.targets.len(), settings.health_policy().fall), (3, 3));
        // Uncomment the optional section.
        let (before, plans) = EXAMPLE.split_once("# [plans]").unwrap();
        let with_plans = format!("{before}[plans]{}", plans.replace("\n# ", "\n"));
        assert_eq!(load(&with_plans).unwrap().plans.unwrap().pops().len(), 3);
        let error = load(&with_plans.replace("node = \"eu-1\"", "node = \"eu-2\"")).unwrap_err().to_string();
        assert!(error.contains("plans.sites must include"), "{error}");
        for (from, to, expected) in [
            ("rise = 3", "rise = 0", "check.rise must be between 1 and 100, got 0"),
            ("\"300ms\"", "\"1m\"", "check.timeout must be between 10ms and 10s, got 1m"),
            ("\"300ms\"", "300", "expected a duration"),
            ("\"vip_up\"", "\"two words\"", "invalid BIRD protocol name"),
            ("udp://198.51.100.1:6969", "198.51.100.1", "198.51.100.1"),
            ("127.0.0.1:7081", "7081", "IP:PORT"),
            ("other_sites = []", "other_sites = [\"192.0.2.2:7081\"]", "metrics_listen must be reachable"),
            ("node = ", "nodes = ", "unknown field"),
        ] {
            let error = load(&EXAMPLE.replacen(from, to, 1)).unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("edge.toml"), "{from}: {error}");
        }
    }
}
