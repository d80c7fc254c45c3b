// SPDX-License-Identifier: Apache-2.0
//! How the proxy asks the program around it for memory.
//!
//! Owns      the trait for that, and the memory of a program that sets no bound.
//! Holds     the proxy reserves each response that it must hold whole, and each watcher.
//! Never     counts requests, or responses that it has handed out: the program sees those itself.

use futures_util::future::BoxFuture;
use std::{any::Any, future::ready};

/// A member may send this much of a call's responses before the proxy asks for them.
pub const STREAM_WINDOW_BYTES: usize = 64 << 10;

/// Memory that is counted until this is dropped.
pub type MemoryGuard = Box<dyn Any + Send + Sync>;

/// One client's share of the memory.
pub trait MemoryShare: Send + Sync {
    /// Waits for the memory of a response.
    fn reserve_response(&self, bytes: usize) -> BoxFuture<'_, MemoryGuard>;
    /// Returns the memory of a response if it is free now.
    fn try_reserve_response(&self, bytes: usize) -> Option<MemoryGuard>;
    /// Returns the memory of a watcher, or `None` if the watcher must be refused.
    fn try_reserve_watcher(&self, bytes: usize) -> Option<MemoryGuard>;
    /// Returns true if the client has several calls under way, or responses that it has not read.
    fn has_backlog(&self) -> bool;
}

pub(crate) struct UnlimitedMemory;

impl MemoryShare for UnlimitedMemory {
    fn reserve_response(&self, _: usize) -> BoxFuture<'_, MemoryGuard> {
        Box::pin(ready(Box::new(()) as MemoryGuard))
    }

    fn try_reserve_response(&self, _: usize) -> Option<MemoryGuard> {
        Some(Box::new(()))
    }

    fn has_backlog(&self) -> bool {
        false
    }

    fn try_reserve_watcher(&self, _: usize) -> Option<MemoryGuard> {
        Some(Box::new(()))
    }
}
