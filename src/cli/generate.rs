//! `tidings generate`: shell completions and man pages.

use std::path::PathBuf;

use anyhow::Context;
use clap::Subcommand;
use clap_complete::Shell;
use tidings_tools::failure::Failure;
use tidings_tools::output::print;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The Debian package installs both.

Examples:
  tidings generate completions bash > ~/.local/share/bash-completion/completions/tidings
  tidings generate man ~/.local/share/man/man1")]
pub(crate) struct Args {
    #[command(subcommand)]
    output: Output,
}

#[derive(Debug, Subcommand)]
enum Output {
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

impl Args {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut command = crate::command().disable_help_subcommand(true);
        // Expands the deferred subcommands.
        command.build();
        match self.output {
            Output::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut command, "tidings", &mut script);
                print(&String::from_utf8_lossy(&script)).map(drop)
            }
            Output::Man { dir } => {
                let written = std::fs::create_dir_all(&dir).and_then(|()| clap_mangen::generate_to(command, &dir));
                Ok(written.with_context(|| format!("cannot write to {}", dir.display()))?)
            }
        }
    }
}
