//! Locates and loads the node's settings file.

use std::path::{Path, PathBuf};

use crate::{Error, Settings};

/// The settings file of all commands, unless `--config` or `TIDINGS_CONFIG` names another.
pub const DEFAULT_FILE: &str = "/etc/tidings/tidings.toml";
/// An empty value disables the settings file.
const VARIABLE: &str = "TIDINGS_CONFIG";

/// Returns the file to read: `explicit`, or else `TIDINGS_CONFIG`, or else [`DEFAULT_FILE`] if it exists.
pub fn file(explicit: Option<&Path>) -> Option<PathBuf> {
    match (explicit, std::env::var_os(VARIABLE)) {
        (Some(file), _) => Some(file.to_owned()),
        (None, Some(file)) => (!file.is_empty()).then(|| file.into()),
        // If the directory is inaccessible, loading the file reports that.
        (None, None) => Path::new(DEFAULT_FILE).try_exists().unwrap_or(true).then(|| DEFAULT_FILE.into()),
    }
}

/// Returns the file that the next start would read, even if that is a [`DEFAULT_FILE`] that does not exist yet.
pub fn file_to_watch(explicit: Option<&Path>) -> Option<PathBuf> {
    file(explicit).or_else(|| std::env::var_os(VARIABLE).is_none().then(|| DEFAULT_FILE.into()))
}

/// Loads the settings from [`file()`], the environment and `flags`, and finds the node's default data directory.
pub fn load_node(explicit: Option<&Path>, flags: &[String]) -> Result<Settings, Error> {
    let file = file(explicit);
    let mut settings = crate::load(file.as_deref(), std::env::vars_os(), flags)?;
    crate::data_dir::resolve(&mut settings, file.as_deref());
    Ok(settings)
}
