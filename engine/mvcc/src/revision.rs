// SPDX-License-Identifier: Apache-2.0
//! Revisions: the position of a change in the history.
//!
//! Owns      their order, and their form as keys of append trees.
//! Holds     keys sort as their revisions do.

use std::fmt;

use cairn_engine::AppendKey;

/// The place of a change: the number of its transaction, and its number inside the transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Revision {
    pub main: i64,
    pub sub: i64,
}

impl Revision {
    pub const fn new(main: i64, sub: i64) -> Revision {
        Revision { main, sub }
    }

    /// Returns a revision after every change of `main`.
    pub(crate) const fn end_of(main: i64) -> Revision {
        Revision { main, sub: i64::MAX }
    }

    /// Returns the key of this revision in an append tree.
    pub(crate) fn to_key(self) -> AppendKey {
        let mut key = [0; 16];
        key[..8].copy_from_slice(&self.main.to_be_bytes());
        key[8..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    /// Parses the key of an append tree. Returns `None` if it is not a revision.
    pub(crate) fn from_key(key: &[u8]) -> Option<Revision> {
        let (main, sub) = key.split_first_chunk::<8>()?;
        let sub: &[u8; 8] = sub.try_into().ok()?;
        let revision = Revision { main: i64::from_be_bytes(*main), sub: i64::from_be_bytes(*sub) };
        (revision.main >= 0 && revision.sub >= 0).then_some(revision)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.main, self.sub)
    }
}
