// SPDX-License-Identifier: Apache-2.0
//! The Tokio runtime that a thread works for, also if the runtime has not started that thread.
//!
//! Owns      the runtime id of each of the member's own threads. It distinguishes the members of one process.
//! Never     enters a runtime, or keeps one alive.

use std::cell::Cell;
use tokio::runtime::{Handle, Id};

thread_local! {
    /// The runtime of the member that this thread belongs to.
    static RUNTIME: Cell<Option<Id>> = const { Cell::new(None) };
}

/// Returns a function with which a new thread joins the current runtime's member.
pub(crate) fn thread_binder() -> impl FnOnce() + Send {
    let runtime = current_runtime();
    move || RUNTIME.set(runtime)
}

pub(crate) fn current_runtime() -> Option<Id> {
    RUNTIME.get().or_else(|| Some(Handle::try_current().ok()?.id()))
}
