//! Async runtime and signal handling for subcommands.

use std::time::Duration;

use anyhow::Context;
use futures_util::FutureExt;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Time for idle blocking threads to end. One that still ends while the process exits races with OpenSSL's cleanup.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(250);

/// Runs `work` on this thread, and waits only briefly for blocking tasks afterwards. A DNS lookup cannot be cancelled and
/// would otherwise delay the exit long past the command's timeout.
pub fn block_on<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    let runtime = Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
    let mut done = None;
    // Erasing the type lets the commands share one copy of the scheduler's loop.
    runtime.block_on(async { done = Some(work.await) }.boxed_local());
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(done.expect("the work has completed"))
}

/// Returns a token that is cancelled on SIGINT or SIGTERM. Must be called within a runtime.
pub fn shutdown_token() -> anyhow::Result<CancellationToken> {
    cancelled_by(&[SignalKind::interrupt(), SignalKind::terminate()]).context("cannot install a signal handler")
}

/// Returns a token that any of these signals cancels. Must be called within a runtime.
pub(crate) fn cancelled_by(signals: &[SignalKind]) -> std::io::Result<CancellationToken> {
    let token = CancellationToken::new();
    for kind in signals {
        let mut signal = signal(*kind)?;
        let token = token.clone();
        tokio::spawn(async move {
            signal.recv().await;
            token.cancel();
        });
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;
    use tokio::task::spawn_blocking;

    use super::*;

    #[test]
    fn idle_threads_have_ended_on_return() {
        /// Ends slowly, as the thread-local state of a C library may.
        struct Local(mpsc::Sender<()>);
        impl Drop for Local {
            fn drop(&mut self) {
                std::thread::sleep(Duration::from_millis(50));
                let _ = self.0.send(());
            }
        }
        thread_local!(static LOCAL: std::cell::Cell<Option<Local>> = const { std::cell::Cell::new(None) });

        let (end, ended) = mpsc::channel();
        block_on(async { spawn_blocking(|| LOCAL.set(Some(Local(end)))).await }).unwrap().unwrap();
        assert_eq!(ended.try_recv(), Ok(()));
    }

    #[test]
    fn does_not_wait_for_blocking_tasks() {
        let (end, ended) = mpsc::channel();
        // Tokio runs DNS lookups as blocking tasks.
        let lookup = async {
            let (start, started) = oneshot::channel();
            spawn_blocking(move || {
                start.send(()).unwrap();
                ended.recv_timeout(Duration::from_secs(60))
            });
            started.await.unwrap();
        };
        block_on(lookup).unwrap();
        assert!(end.send(()).is_ok(), "waited for the blocking task");
    }
}
