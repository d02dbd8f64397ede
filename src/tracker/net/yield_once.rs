//! A cheap cooperative yield.

use std::future::poll_fn;
use std::task::Poll;

/// Yields to the other runnable tasks on this thread, such as owners that were just sent a message. Unlike tokio's
/// `yield_now` it does not poll the I/O driver, which saves a system call.
pub(crate) async fn yield_once() {
    let mut yielded = false;
    poll_fn(|context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
