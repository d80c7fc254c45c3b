// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not offered to other programs, and may change in any release.
//!
//! Owns      the list of these items.
//! Never     has code.

pub use crate::daemon::forced::spent_force_variable;
pub use crate::daemon::launch::launch;
pub use crate::daemon::takeover_command::run_takeover_command;
