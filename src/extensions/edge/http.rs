//! HTTP client configuration for webhooks and DNS provider APIs.

use std::sync::Arc;

use reqwest::{Client, redirect};
use tidings_probe::{TrustError, client_config};

use crate::error_chain;

/// Failure of an outbound HTTP request. Never includes the URL, which may contain a secret.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error(transparent)]
    Tls(#[from] TrustError),
    #[error("{}", error_chain(.0))]
    Request(reqwest::Error),
}

impl From<reqwest::Error> for HttpError {
    fn from(error: reqwest::Error) -> Self {
        Self::Request(error.without_url())
    }
}

/// Builds a client that trusts the system roots. Redirects and proxies are disabled, since requests carry secrets.
pub(crate) fn client() -> Result<Client, HttpError> {
    let tls = Arc::unwrap_or_clone(client_config(None, false)?);
    Ok(Client::builder().tls_backend_preconfigured(tls).no_proxy().redirect(redirect::Policy::none()).build()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn error_names_cause_but_omits_url() {
        let error = client().unwrap().get("http://127.0.0.1:1/secret").send().await.unwrap_err();
        let message = HttpError::from(error).to_string();
        assert!(message.contains("Connection refused") && !message.contains("secret"), "{message}");
    }
}
