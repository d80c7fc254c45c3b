// SPDX-License-Identifier: Apache-2.0
//! Connects the tasks of `cairn_scheduler::inline` to hyper and to tokio.

pub use cairn_scheduler::inline::InlineTask;

/// Lets the current task continue on its own runtime, before work that another thread must not do for it.
pub async fn return_to_runtime() {
    // A plain task runs only there, and its end wakes this one from there.
    tokio::spawn(async {}).await.ok();
}

/// Lets hyper start its tasks as [`InlineTask`]s.
#[derive(Clone, Copy)]
pub struct InlineExecutor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for InlineExecutor {
    fn execute(&self, future: F) {
        tokio::spawn(InlineTask::new(future));
    }
}
