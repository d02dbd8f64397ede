//! Retries a start as long as what it lacks may still come: a name that does not resolve yet, an address that the host
//! does not have yet, a port or a data directory that an earlier process still uses.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::StartError;

/// The time between two attempts.
const PAUSE: Duration = Duration::from_millis(250);

/// How long a start may wait in all.
pub struct Patience {
    limit: Duration,
    end: Instant,
}

impl Patience {
    pub fn new(limit: Duration) -> Self {
        Self { limit, end: Instant::now() + limit }
    }

    /// Repeats `attempt` until it succeeds, fails with an error that will not pass, or the time is up.
    ///
    /// # Errors
    /// That of the last attempt.
    pub async fn attempt<T>(&self, mut attempt: impl AsyncFnMut() -> Result<T, StartError>) -> Result<T, StartError> {
        let mut warned = String::new();
        loop {
            let error = match attempt().await {
                Err(error) if error.may_pass() && Instant::now() < self.end => error.to_string(),
                done => return done,
            };
            if warned != error {
                tracing::warn!(failure = %error, "cannot start yet; trying again for up to {:?}", self.limit);
                warned = error;
            }
            sleep(PAUSE.min(self.end - Instant::now())).await;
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
        BindError { transport: "UDP", addr, key: "announce.udp", error: kind.into() }.into()
    }

    #[tokio::test(start_paused = true)]
    async fn what_may_pass_is_tried_again_until_the_time_is_over() {
        let mut attempts = 0;
        let mut fail = async |kind: ErrorKind, times: usize| {
            attempts = 0;
            let attempt = async || {
                attempts += 1;
                if attempts > times { Ok(attempts) } else { Err(bind(kind)) }
            };
            Patience::new(PAUSE * 10).attempt(attempt).await.map_err(|error| error.is_settings())
        };
        assert_eq!(fail(ErrorKind::AddrNotAvailable, 4).await, Ok(5));
        assert_eq!(fail(ErrorKind::AddrNotAvailable, 100).await, Err(false));
        assert_eq!(fail(ErrorKind::PermissionDenied, 1).await, Err(true));
        assert_eq!(attempts, 1);
    }
}
