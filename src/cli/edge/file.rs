//! The settings file that most actions need.

use std::path::PathBuf;

use crate::failure::Failure;
use tidings_edge::EdgeSettings;

#[derive(Debug, clap::Args)]
pub(super) struct File {
    /// The settings file
    #[arg(long, value_name = "FILE", default_value = "/etc/tidings-edge.toml")]
    config: PathBuf,
}

impl File {
    pub(super) fn load(&self) -> Result<EdgeSettings, Failure> {
        EdgeSettings::load(&self.config).map_err(|error| Failure::Settings(error.into()))
    }
}
