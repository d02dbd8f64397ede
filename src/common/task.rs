//! Type-erased futures and blocking tasks, which are compiled once.

use std::any::Any;
use std::panic::resume_unwind;
use std::pin::Pin;

/// A future on the heap.
///
/// An `async fn` is compiled in each crate that awaits it, at that crate's optimisation level. A function that returns
/// this type instead is compiled once, in its own crate.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Runs blocking work on tokio's blocking pool, propagating a panic to the caller.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let result = run_boxed(Box::new(|| Box::new(work()))).await;
    *result.downcast().expect("the work returns this type")
}

/// Is not generic, because tokio compiles its task machinery anew for each type that it is given.
fn run_boxed(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> BoxFuture<'static, Box<dyn Any + Send>> {
    Box::pin(async {
        match tokio::task::spawn_blocking(work).await {
            Ok(value) => value,
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            // The runtime is shutting down and is about to drop the caller.
            Err(_) => std::future::pending().await,
        }
    })
}
