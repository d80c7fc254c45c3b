// SPDX-License-Identifier: Apache-2.0
//! The released names of methods that have other names now.
//!
//! Owns      a method under each old name.
//! Never     does more than call the new one.

impl crate::Reader {
    #[doc(hidden)] #[deprecated = "use `with_scheduler`"]
    pub fn in_turns(&self, scheduler: std::sync::Arc<dyn crate::ReadScheduler>) -> crate::Reader { self.with_scheduler(scheduler) }
}
