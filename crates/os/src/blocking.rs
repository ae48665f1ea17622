//! Runs blocking work on tokio's threads for that purpose.

use std::any::Any;

use futures::FutureExt as _;
use tokio::task::JoinError;

type Output = Box<dyn Any + Send>;

/// Like [`tokio::task::spawn_blocking`], whose code is compiled again for each closure and each type of result.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Unpin {
    spawn_boxed(Box::new(|| Box::new(work()))).map(typed)
}

#[inline(never)]
fn spawn_boxed(work: Box<dyn FnOnce() -> Output + Send>) -> tokio::task::JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}

fn typed<T: 'static>(result: Result<Output, JoinError>) -> Result<T, JoinError> {
    Ok(*result?.downcast().expect("the work has returned this type"))
}
