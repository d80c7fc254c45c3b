// SPDX-License-Identifier: Apache-2.0
//! What configures a member.
//!
//! `flags` is the table of the daemon's flags, and `options` what the member gets from them at its start. `cluster` is
//! the table of the settings that a cluster holds for all its members, and `live` their values that are in effect.

pub(crate) mod cluster;
pub mod flags;
pub(crate) mod live;
pub(crate) mod options;
