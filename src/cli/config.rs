//! `tidings config`: prints the default settings or validates a file.

use std::path::PathBuf;

use clap::Subcommand;
use tidings_common::config;

use super::failure::Failure;
use super::output::print;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  tidings config > tidings.toml
  tidings config check tidings.toml")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Validate a settings file, ignoring the environment, and report the first error with its line number
    Check {
        /// Settings file (TOML)
        file: PathBuf,
    },
}

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let Some(Action::Check { file }) = self.action else {
            print(&config::default_file())?;
            return Ok(());
        };
        let settings = config::load(Some(&file), [], &[])?;
        let advice: String = settings.advice().iter().map(|advice| format!("note: {advice}\n")).collect();
        print(&format!("{} is valid\n{advice}", file.display()))?;
        Ok(())
    }
}
