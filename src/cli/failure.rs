//! Why a subcommand failed, and its exit code.

use std::process::ExitCode;

/// Why a subcommand failed. Each variant has its exit code.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The command line or the settings must be changed: exit code 2.
    #[error("{0:#}")]
    Settings(anyhow::Error),
    /// Something went wrong that may pass: exit code 1.
    #[error("{0:#}")]
    Run(#[from] anyhow::Error),
    /// Done, except for a part that another command can finish: exit code 3.
    #[error("{0:#}")]
    Unfinished(anyhow::Error),
}

impl From<tidings_common::config::Error> for Failure {
    fn from(error: tidings_common::config::Error) -> Self {
        Self::Settings(error.into())
    }
}

impl Failure {
    /// Says what the failure means, before what went wrong.
    pub fn context(self, meaning: String) -> Self {
        match self {
            Self::Settings(error) => Self::Settings(error.context(meaning)),
            Self::Run(error) => Self::Run(error.context(meaning)),
            Self::Unfinished(error) => Self::Unfinished(error.context(meaning)),
        }
    }

    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::Settings(_) => ExitCode::from(2),
            Self::Run(_) => ExitCode::FAILURE,
            Self::Unfinished(_) => ExitCode::from(3),
        }
    }
}
