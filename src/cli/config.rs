//! `tidings config`: prints the default settings or validates a file.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use tidings_config as config;
use tidings_node::server::{AdvertisedAddrs, ClusterError};
use tidings_tools::failure::Failure;
use tidings_tools::output::print;
use tidings_tools::runtime::block_on;
use tokio::time::timeout;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  tidings config > tidings.toml
  tidings config --all | less
  tidings config check tidings.toml"
)]
pub(crate) struct Args {
    /// Print all settings instead of the most common ones
    #[arg(long)]
    all: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Validate a settings file together with the TIDINGS_* variables, and report the first error with its source
    Check {
        /// Settings file (TOML)
        file: PathBuf,
    },
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let Some(Action::Check { file }) = self.action else {
            let template = if self.all { config::default_file() } else { config::common_file() };
            return print(&template);
        };
        let settings = config::load_node(Some(&file), &[])?;
        crate::FEATURES.select(&settings).map_err(|error| Failure::Settings(error.into()))?;
        let mut advice: String = settings.advice().iter().map(|advice| format!("note: {advice}\n")).collect();
        match block_on(async { timeout(LOOKUP_TIMEOUT, AdvertisedAddrs::resolve(&settings)).await })? {
            Ok(Ok(Some(AdvertisedAddrs { notice: Some(notice), .. }))) => advice += &format!("note: {notice}\n"),
            // The file may be meant for a host with another resolver.
            Ok(Ok(_) | Err(ClusterError::Advertise { .. })) | Err(_) => {}
            Ok(Err(error)) => return Err(Failure::Settings(error.into())),
        }
        print(&format!("{} is valid\n{advice}", file.display()))
    }
}
