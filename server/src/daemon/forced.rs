// SPDX-License-Identifier: Apache-2.0
//! Makes `--force-new-cluster` take effect only once in a process.
//!
//! A member re-executes itself after a repair or a snapshot, with the same arguments. It would then remove the members
//! that were added since, and serve beside them as a second cluster.
//!
//! Owns      the environment variable that tells the re-executed process that the flag was already applied.
//! Never     affects a start by an operator or a supervisor.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const VARIABLE: &str = "CAIRN_HAS_SERVED";

/// It is static, because `main` needs it after the daemon is gone.
static HAS_SERVED: AtomicBool = AtomicBool::new(false);

/// Notes that the member is ready. A restart before that, as in a takeover, may still need the flag.
pub(super) fn spend() {
    HAS_SERVED.store(true, Relaxed);
}

pub(super) fn is_spent() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Returns the environment variable for the re-executed process, if it must ignore the flag.
pub fn spent_force_variable() -> Option<(&'static str, &'static str)> {
    HAS_SERVED.load(Relaxed).then_some((VARIABLE, "1"))
}
