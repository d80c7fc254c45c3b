// SPDX-License-Identifier: Apache-2.0
//! Work that concurrent calls share, such as a login.
//!
//! Holds     each waiter drives the work, so one that its caller has stopped polling holds up no other. A mutex that is
//!           held across the work would.
//! Never     keeps the work alive without a waiter.

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared, WeakShared},
};
use parking_lot::Mutex;

pub(crate) struct SingleFlight<T>(Mutex<Option<WeakShared<BoxFuture<'static, T>>>>);

impl<T> Default for SingleFlight<T> {
    fn default() -> SingleFlight<T> {
        SingleFlight(Mutex::new(None))
    }
}

impl<T: Clone> SingleFlight<T> {
    /// Returns the work that is under way, or else `own`. The flag is true for `own`.
    pub(crate) fn join(
        &self,
        own: impl FnOnce() -> BoxFuture<'static, T>,
    ) -> (Shared<BoxFuture<'static, T>>, bool) {
        let mut current = self.0.lock();
        if let Some(work) =
            current.as_ref().and_then(WeakShared::upgrade).filter(|work| work.peek().is_none())
        {
            return (work, false);
        }
        let work = own().shared();
        *current = work.downgrade();
        (work, true)
    }
}
