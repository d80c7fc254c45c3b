// SPDX-License-Identifier: Apache-2.0
//! Items that users of earlier releases still need, under their released names. `tests/released-api` uses all of them.
//!
//! Owns      hidden, deprecated aliases and wrappers, and the released forms of the types in `internal`.
//! Never     serves the rest of this crate.

#![allow(deprecated)]

#[rustfmt::skip]
pub mod aliases;
pub mod boot;
pub mod input;
#[rustfmt::skip]
mod methods;
mod string_errors;
