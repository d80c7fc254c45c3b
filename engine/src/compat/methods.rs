// SPDX-License-Identifier: Apache-2.0
//! The released names of methods that have other names now.
//!
//! Owns      a method under each old name.
//! Never     does more than call the new one.

impl crate::LogSize {
    #[doc(hidden)] #[deprecated = "use `adjust`"]
    pub fn look(&mut self, db: &crate::Db, wal: &crate::wal::Wal, now_ms: u64) -> crate::Result<bool> { self.adjust(db, wal, now_ms) }
}

impl crate::inspect::Store {
    #[doc(hidden)] #[deprecated = "use `classify_error`"]
    pub fn judge(&self, error: crate::Error) -> crate::Error { self.classify_error(error) }
}
