// SPDX-License-Identifier: Apache-2.0
//! The types under the two schedulers.

pub(crate) use parking_lot::{Condvar, Mutex, MutexGuard};
pub(crate) use tokio::runtime::Handle;
