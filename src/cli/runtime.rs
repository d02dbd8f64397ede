//! The runtime of subcommands that ask others and then end.

use anyhow::Context;
use tokio::runtime::Builder;

/// Completes `work` on this thread, and waits for nothing else: a running name lookup cannot be cancelled, and would keep a
/// command long after its deadline.
///
/// # Errors
/// The system grants no runtime.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    let runtime = Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
    let done = runtime.block_on(work);
    runtime.shutdown_background();
    Ok(done)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::task::spawn_blocking;

    use super::*;

    #[test]
    fn a_running_name_lookup_keeps_no_command() {
        let (end, ended) = mpsc::channel();
        // tokio looks names up in the same way.
        let lookup = async {
            let (start, started) = oneshot::channel();
            spawn_blocking(move || {
                start.send(()).unwrap();
                ended.recv_timeout(Duration::from_secs(10))
            });
            started.await.unwrap();
        };
        block_on(lookup).unwrap();
        assert!(end.send(()).is_ok(), "the lookup has ended first");
    }
}
