// SPDX-License-Identifier: Apache-2.0
//! Items that users of earlier releases still need, under their released names. `tests/released-api` uses all of them.
//!
//! Owns      hidden, deprecated aliases and wrappers.
//! Never     serves the rest of this crate.

#![allow(deprecated)]

#[rustfmt::skip]
pub mod aliases;
