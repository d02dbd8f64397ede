//! The node that an admin command addresses, and the exit codes of client errors.

use anyhow::anyhow;
use tidings_api::{ApiClient, ClientError, StatusCode};

use crate::failure::Failure;

/// A client for the selected node, with advice for error messages.
pub struct AdminTarget {
    pub client: ApiClient,
    pub address: String,
    /// Advice for an unreachable node.
    pub hint: String,
    /// Advice for a rejected token.
    pub token_hint: String,
}

impl AdminTarget {
    /// Converts a client error into a failure with advice and the matching exit code.
    pub fn failure(&self, error: ClientError) -> Failure {
        let Self { address, hint, token_hint, .. } = self;
        let failure = if is_usage_error(&error) { Failure::Settings } else { Failure::Run };
        failure(match error {
            ClientError::Rejected { status: status @ StatusCode::UNAUTHORIZED, .. } => {
                anyhow!("the node at {address} requires the token from its admin.token_file ({status}): {token_hint}")
            }
            ClientError::Rejected { status, detail } => {
                anyhow!("the node at {address} rejected the request ({status}): {detail}")
            }
            ClientError::Timeout(_)
            | ClientError::Transport(_)
            | ClientError::Recipient(_)
            | ClientError::Stranger { .. } => {
                anyhow!("cannot reach the node at {address} ({error}): {hint}")
            }
            error => anyhow!(error),
        })
    }
}

/// Whether the request cannot succeed until the user changes something, which makes a retry pointless.
pub fn is_usage_error(error: &ClientError) -> bool {
    match error {
        ClientError::InvalidAddress | ClientError::NoCaCertificates => true,
        ClientError::Rejected { status, .. } => !status.is_server_error(),
        _ => false,
    }
}
