//! Keeps spawned tasks cheap to compile.

use futures_util::future::BoxFuture;

/// Hides the type of a future that is about to be spawned.
///
/// Tokio compiles its task code again for each type of future, and erased futures with the same
/// output share one copy. It costs an allocation, so do not use it for every request.
pub(crate) fn erased<T>(future: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, T> {
    Box::pin(future)
}
