// SPDX-License-Identifier: Apache-2.0
//! The texts of refusals that name a prefix or a member.
//!
//! Owns      one copy of each such text. A [`RpcError`](crate::RpcError) borrows its text for the life of the process.
//! Holds     at most [`TEXTS_MAX`] texts are kept. Only an operator's changes can bring a new one.
//! Never     frees a text.

use super::LIMITS_MAX;
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// Each prefix has two texts, so this is enough for four complete sets of limits.
const TEXTS_MAX: usize = 8 * LIMITS_MAX;

/// Returns the kept copy of a text, or `None` if there is no room for another.
pub(crate) fn keep(text: String) -> Option<&'static str> {
    static TEXTS: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut texts = TEXTS.lock();
    if let Some(interned) = texts.get(text.as_str()) {
        return Some(interned);
    }
    if texts.len() >= TEXTS_MAX {
        return None;
    }
    let interned: &'static str = text.leak();
    texts.insert(interned);
    Some(interned)
}
