//! Subcommand errors and their exit codes.

use std::process::ExitCode;

use tidings_pki::PkiError;

/// A subcommand error, classified by exit code.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Invalid arguments or settings: exit code 2.
    #[error("{0:#}")]
    Settings(anyhow::Error),
    /// A runtime failure or a failed check: exit code 1.
    #[error("{0:#}")]
    Run(#[from] anyhow::Error),
    /// Partial success that another command can complete: exit code 3.
    #[error("{0:#}")]
    Unfinished(anyhow::Error),
}

impl From<tidings_config::Error> for Failure {
    fn from(error: tidings_config::Error) -> Self {
        Self::Settings(error.into())
    }
}

impl From<PkiError> for Failure {
    fn from(error: PkiError) -> Self {
        match error {
            PkiError::Io { .. } | PkiError::Certificate(_) => Self::Run(error.into()),
            _ => Self::Settings(error.into()),
        }
    }
}

impl Failure {
    /// Prefixes the error message, keeping the exit code.
    pub fn context(self, context: String) -> Self {
        match self {
            Self::Settings(error) => Self::Settings(error.context(context)),
            Self::Run(error) => Self::Run(error.context(context)),
            Self::Unfinished(error) => Self::Unfinished(error.context(context)),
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

impl From<tidings_protocol::TorrentError> for Failure {
    fn from(error: tidings_protocol::TorrentError) -> Self {
        Self::Settings(error.into())
    }
}
