//! The settings file of `tidings edge`.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::health::Rules;
use super::plays::PlaySettings;
use tidings_protocol::client::TrackerUrl;

/// A file with all settings, each explained.
pub const EXAMPLE: &str = include_str!("example.toml");

/// What the agent of a site does. [`EXAMPLE`] explains each setting.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EdgeSettings {
    targets: Vec<String>,
    pub node: String,
    pub ops: String,
    pub drain_file: PathBuf,
    metrics: String,
    #[serde(default)]
    pub webhook: String,
    check: Check,
    pub bird: BirdSettings,
    pub plays: Option<PlaySettings>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Check {
    rise: u32,
    fall: u32,
    interval_ms: u64,
    fast_interval_ms: u64,
    timeout_ms: u64,
}

/// How to reach BIRD, and what to change there.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BirdSettings {
    pub socket: PathBuf,
    pub preferred: Vec<String>,
    #[serde(default)]
    pub floor: Vec<String>,
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum EdgeSettingsError {
    #[error("cannot read {}: {error}", path.display())]
    Read { path: PathBuf, error: std::io::Error },
    #[error("{}: {error}", path.display())]
    Parse { path: PathBuf, error: Box<toml::de::Error> },
    #[error("{}: {reason}", path.display())]
    Invalid { path: PathBuf, reason: String },
}

impl EdgeSettingsError {
    /// Reads a file, and checks what is in it.
    pub(super) fn load<T: DeserializeOwned>(path: &Path, check: fn(&T) -> Result<(), String>) -> Result<T, Self> {
        let path = path.to_owned();
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) => return Err(Self::Read { path, error }),
        };
        let settings: T = match toml::from_str(&text) {
            Ok(settings) => settings,
            Err(error) => return Err(Self::Parse { path, error: Box::new(error) }),
        };
        match check(&settings) {
            Ok(()) => Ok(settings),
            Err(reason) => Err(Self::Invalid { path, reason }),
        }
    }
}

impl EdgeSettings {
    /// Reads a file.
    ///
    /// # Errors
    /// When it cannot be read, is not a settings file, or has a value that is out of range.
    pub fn load(path: &Path) -> Result<Self, EdgeSettingsError> {
        EdgeSettingsError::load(path, Self::check)
    }

    fn check(&self) -> Result<(), String> {
        let Check { rise, fall, interval_ms, fast_interval_ms, timeout_ms } = self.check;
        for (key, value, least, most) in [
            ("check.rise", rise.into(), 1, 100),
            ("check.fall", fall.into(), 1, 100),
            ("check.interval_ms", interval_ms, 100, 60_000),
            ("check.fast_interval_ms", fast_interval_ms, 10, 60_000),
            ("check.timeout_ms", timeout_ms, 10, 10_000),
        ] {
            if !(least..=most).contains(&value) {
                return Err(format!("{key} cannot be {value}: set it to {least} to {most}"));
            }
        }
        if self.targets.is_empty() {
            return Err("targets is empty: name the tracker's URL, such as udp://198.51.100.1:6969".into());
        }
        if let Some(name) = self.bird.preferred.iter().chain(&self.bird.floor).find(|name| !is_symbol(name)) {
            return Err(format!("[bird] cannot have {name:?}: write the name of a protocol in bird.conf"));
        }
        if let Some(plays) = &self.plays {
            plays.check(&self.node)?;
            if self.bird.floor.is_empty() && !self.bird.preferred.is_empty() {
                return Err("with [plays], bird.floor must name the protocols of the routes that always stay".into());
            }
        }
        self.targets()?;
        self.metrics().map(|_| ())
    }

    /// Where the tracker is checked.
    ///
    /// # Errors
    /// One sentence, if one of them is not the URL of a tracker.
    pub fn targets(&self) -> Result<Vec<TrackerUrl>, String> {
        let parse = |text: &String| text.parse().map_err(|error| format!("target {text:?}: {error}"));
        self.targets.iter().map(parse).collect()
    }

    /// Where to serve metrics, if anywhere.
    ///
    /// # Errors
    /// One sentence, if it is not an address.
    pub fn metrics(&self) -> Result<Option<SocketAddr>, String> {
        let parse =
            |text: &str| text.parse().map_err(|_| format!("metrics cannot be {text:?}: write IP:PORT, or \"\""));
        Some(&*self.metrics).filter(|text| !text.is_empty()).map(parse).transpose()
    }

    pub fn rules(&self) -> Rules {
        let Check { rise, fall, interval_ms, fast_interval_ms, .. } = self.check;
        let [interval, fast_interval] = [interval_ms, fast_interval_ms].map(Duration::from_millis);
        Rules { rise, fall, interval, fast_interval }
    }

    /// How long an answer of the tracker may take.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.check.timeout_ms)
    }
}

/// Whether it is a valid name in BIRD, so that a setting cannot be a command.
fn is_symbol(name: &str) -> bool {
    let first = |c: char| c.is_ascii_alphabetic() || c == '_';
    name.starts_with(first) && name.len() <= 64 && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_is_valid_and_mistakes_are_explained() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("edge.toml");
        let load = |text: &str| {
            fs::write(&path, text).unwrap();
            EdgeSettings::load(&path)
        };
        let settings = load(EXAMPLE).unwrap();
        assert_eq!((settings.targets().unwrap().len(), settings.rules().fall), (3, 3));
        // With the section that is left out there.
        let (before, plays) = EXAMPLE.split_once("# [plays]").unwrap();
        let with_plays = format!("{before}[plays]{}", plays.replace("\n# ", "\n"));
        assert_eq!(load(&with_plays).unwrap().plays.unwrap().sites().len(), 3);
        let error = load(&with_plays.replace("node = \"eu-1\"", "node = \"eu-2\"")).unwrap_err().to_string();
        assert!(error.contains("plays.sites must hold"), "{error}");
        for (from, to, expected) in [
            ("rise = 3", "rise = 0", "check.rise cannot be 0"),
            ("\"vip_up\"", "\"vip_up; disable all\"", "name of a protocol"),
            ("udp://198.51.100.1:6969", "198.51.100.1", "198.51.100.1"),
            ("127.0.0.1:7081", "7081", "IP:PORT"),
            ("node = ", "nodes = ", "unknown field"),
        ] {
            let error = load(&EXAMPLE.replacen(from, to, 1)).unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("edge.toml"), "{from}: {error}");
        }
    }
}
