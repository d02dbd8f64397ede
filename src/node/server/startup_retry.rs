//! Retries startup on transient errors: an unresolved name, an address that is not configured yet, or a port or data
//! directory still held by the previous process.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::StartError;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A retry deadline shared by all startup steps.
pub(crate) struct StartupRetry {
    timeout: Duration,
    deadline: Instant,
}

impl StartupRetry {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, deadline: Instant::now() + timeout }
    }

    /// Repeats `attempt` until it succeeds, fails permanently, or the deadline passes.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub(crate) async fn attempt<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, StartError>,
    ) -> Result<T, StartError> {
        let mut warned = String::new();
        loop {
            let error = match attempt().await {
                Err(error) if error.is_transient() && Instant::now() < self.deadline => error.to_string(),
                done => return done,
            };
            if warned != error {
                tracing::warn!(failure = %error, "cannot start yet; retrying for up to {:?}", self.timeout);
                warned = error;
            }
            sleep(RETRY_INTERVAL.min(self.deadline - Instant::now())).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;
    use crate::server::BindError;

    fn bind(kind: ErrorKind) -> StartError {
        let addr = "127.0.0.1:1".parse().unwrap();
        BindError { transport: "UDP", addr, key: "announce.udp_listen", error: kind.into() }.into()
    }

    #[tokio::test(start_paused = true)]
    async fn retries_transient_errors_until_deadline() {
        let mut attempts = 0;
        let mut fail = async |kind: ErrorKind, times: usize| {
            attempts = 0;
            let attempt = async || {
                attempts += 1;
                if attempts > times { Ok(attempts) } else { Err(bind(kind)) }
            };
            StartupRetry::new(RETRY_INTERVAL * 10).attempt(attempt).await.map_err(|error| error.is_config_error())
        };
        assert_eq!(fail(ErrorKind::AddrNotAvailable, 4).await, Ok(5));
        assert_eq!(fail(ErrorKind::AddrNotAvailable, 100).await, Err(false));
        assert_eq!(fail(ErrorKind::PermissionDenied, 1).await, Err(true));
        assert_eq!(attempts, 1);
    }
}
