// SPDX-License-Identifier: Apache-2.0
//! The released forms of the test support, whose callbacks fail with a `String`.
//!
//! Owns      a wrapper under each old name. A generic error in their place would break the inference of closures.
//! Never     does more than call the new one.

use crate::sim::{Explorer, ImageFailure, SimVfs};

type Check = Result<(), String>;

impl Explorer {
    #[doc(hidden)]
    #[deprecated = "use `check_crashes`"]
    pub fn run(
        &mut self,
        workload: impl FnOnce(&SimVfs),
        check: impl Fn(&SimVfs, u64, u64) -> Check,
    ) -> Result<(), ImageFailure> {
        self.check_crashes(workload, check)
    }

    #[doc(hidden)]
    #[deprecated = "use `check_faults`"]
    pub fn run_faults(
        &mut self,
        scenario: impl Fn(&SimVfs),
        check: impl Fn(&SimVfs, u64, u64) -> Check,
    ) -> Result<u64, ImageFailure> {
        self.check_faults(scenario, check)
    }
}

#[cfg(feature = "mutants")]
#[deprecated = "use `search_for`"]
pub fn hunt(name: &str, by: &str, search: impl FnOnce() -> Check) -> Option<String> {
    crate::mutants::search_for(name, by, search)
}

#[cfg(feature = "mutants")]
#[deprecated = "use `search_for_planted`"]
pub fn hunt_planted(name: &'static str, by: &str, search: impl FnOnce() -> Check) -> Option<String> {
    crate::mutants::search_for_planted(name, by, search)
}
