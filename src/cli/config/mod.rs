//! `tidings config`: prints the default settings, validates a file, and shows and changes the settings in force.

mod stored;

use std::path::{Path, PathBuf};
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
  tidings config
  tidings config --all | less
  tidings config check tidings.toml
  tidings config show
  tidings config set announce.interval=1h announce.peer_ttl=2h"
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
        /// Settings file (TOML) [default: /etc/tidings/tidings.toml, if it exists]
        file: Option<PathBuf>,
        /// Override a setting, as for `tidings serve`; can be repeated
        #[arg(long, value_name = "SECTION.KEY=VALUE")]
        set: Vec<String>,
    },
    /// Show the settings in force on a running node, and where each comes from
    Show(stored::Show),
    /// Change settings on all nodes, without a restart
    Set(stored::Set),
    /// Remove stored settings, so that each node uses its own again
    Unset(stored::Unset),
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self.action {
            None => print(&if self.all { config::default_file() } else { config::common_file() }),
            Some(Action::Check { file, set }) => check(file.as_deref(), &set),
            Some(Action::Show(args)) => args.run(),
            Some(Action::Set(args)) => args.run(),
            Some(Action::Unset(args)) => args.run(),
        }
    }
}

fn check(file: Option<&Path>, flags: &[String]) -> Result<(), Failure> {
    let settings = config::load_node(file, flags)?;
    crate::FEATURES.select(&settings).map_err(|error| Failure::Settings(error.into()))?;
    let mut advice: String = settings.advice().iter().map(|advice| format!("note: {advice}\n")).collect();
    match block_on(async { timeout(LOOKUP_TIMEOUT, AdvertisedAddrs::resolve(&settings)).await })? {
        Ok(Ok(Some(AdvertisedAddrs { notice: Some(notice), .. }))) => advice += &format!("note: {notice}\n"),
        // The file may be meant for a host with another resolver.
        Ok(Ok(_) | Err(ClusterError::Advertise { .. })) | Err(_) => {}
        Ok(Err(error)) => return Err(Failure::Settings(error.into())),
    }
    match config::file(file) {
        Some(file) => print(&format!("{} is valid\n{advice}", file.display())),
        None => print(&format!("There is no settings file, and the other settings are valid\n{advice}")),
    }
}
