//! A timeout for operations that hardly ever wait.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::poll_immediate;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// Like tokio's `timeout`, but reads the clock and creates the timer only if `future` has to wait.
pub(crate) async fn lazy_timeout<F: Future>(limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    let mut future = pin!(future);
    match poll_immediate(&mut future).await {
        Some(output) => Ok(output),
        // Boxing keeps the timer out of the caller's state, which is copied when its task is spawned.
        None => Box::pin(timeout(limit, future)).await,
    }
}
