// SPDX-License-Identifier: Apache-2.0
//! Makes a thread verify pages that have passed their checksums before.
//!
//! A mapped page can change after its check: the kernel evicts it, and the disk returns other bytes. Whatever derives
//! lasting state from pages must therefore not rely on an old check.
//!
//! Owns      the pages that this thread has verified since it entered [`rechecking`].
//! Holds     a page that it forgets is only verified once more.

use std::cell::Cell;

use crate::page::PageId;

/// Enough for the branches that the lookups of one batch share.
const REMEMBERED_PAGES: usize = 64;

struct RecheckState {
    is_active: Cell<bool>,
    /// Counts the calls of [`rechecking`], so that none has to clear `verified`.
    call: Cell<u64>,
    /// Each has a call, and a page that it has verified.
    verified: [Cell<(u64, u64)>; REMEMBERED_PAGES],
}

impl RecheckState {
    fn slot(&self, page: PageId) -> &Cell<(u64, u64)> {
        &self.verified[page.get() as usize % REMEMBERED_PAGES]
    }
}

thread_local! {
    static STATE: RecheckState = const {
        RecheckState {
            is_active: Cell::new(false),
            call: Cell::new(0),
            verified: [const { Cell::new((0, 0)) }; REMEMBERED_PAGES],
        }
    };
}

/// Runs `read`, which must use only one store, and verifies each page when `read` first touches it.
#[inline]
pub fn rechecking<T>(read: impl FnOnce() -> T) -> T {
    struct ActiveGuard(bool);
    impl Drop for ActiveGuard {
        #[inline]
        fn drop(&mut self) {
            STATE.with(|state| state.is_active.set(self.0));
        }
    }
    let _guard = STATE.with(|state| {
        state.call.update(|call| call + 1);
        ActiveGuard(state.is_active.replace(true))
    });
    read()
}

#[inline]
pub(crate) fn is_active() -> bool {
    STATE.with(|state| state.is_active.get())
}

/// Returns true if this thread must verify the page, whatever earlier checks have found.
#[inline]
pub(crate) fn is_due(page: PageId) -> bool {
    STATE.with(|state| state.is_active.get() && state.slot(page).get() != (state.call.get(), page.get()))
}

pub(crate) fn note_verified(page: PageId) {
    STATE.with(|state| state.slot(page).set((state.call.get(), page.get())));
}
