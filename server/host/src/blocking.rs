// SPDX-License-Identifier: Apache-2.0
//! Moves work that waits for a file off the threads that run async tasks.

/// Runs `work` on a thread that may block, and passes its panic on.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(|error| error.try_into_panic()) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime ends, and drops this task next.
        Err(Err(_)) => std::future::pending().await,
    }
}
