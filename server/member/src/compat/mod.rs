// SPDX-License-Identifier: Apache-2.0
//! Items that users of earlier releases still need, under their released names. `tests/released-api` uses all of them.
//!
//! Owns      hidden, deprecated aliases and wrappers, and the released configuration types with their conversions.
//! Never     serves the rest of this crate.

#![allow(deprecated)]

#[rustfmt::skip]
pub mod aliases;
mod config;
mod entry_points;
pub mod member_config;
#[rustfmt::skip]
mod methods;
mod observer_log;
mod peers;
pub mod settings;
pub mod start_error;
