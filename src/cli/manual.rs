//! Shell completions and man pages, for both binaries.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Command, Subcommand};
use clap_complete::Shell;
use tidings_tools::failure::Failure;
use tidings_tools::output::print;

#[derive(Debug, Subcommand)]
pub(crate) enum Manual {
    /// Print a completion script
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// Output directory, created if missing
        dir: PathBuf,
    },
}

impl Manual {
    pub(crate) fn generate(self, command: Command) -> Result<(), Failure> {
        let mut command = command.disable_help_subcommand(true);
        // Expands the deferred subcommands.
        command.build();
        match self {
            Self::Completions { shell } => {
                let name = command.get_name().to_owned();
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut command, name, &mut script);
                print(&String::from_utf8_lossy(&script))
            }
            Self::Man { dir } => {
                let written = std::fs::create_dir_all(&dir).and_then(|()| clap_mangen::generate_to(command, &dir));
                Ok(written.with_context(|| format!("cannot write to {}", dir.display()))?)
            }
        }
    }
}
