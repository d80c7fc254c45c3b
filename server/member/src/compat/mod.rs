// SPDX-License-Identifier: Apache-2.0
//! What released programs still use, under its released name. `tests/released-api` uses all of it.
//!
//! Owns      hidden, deprecated aliases and wrappers.
//! Never     serves the rest of this crate, except that it passes lines to the observers that still take them.

#![allow(deprecated)]

#[rustfmt::skip]
pub mod aliases;
mod config;
#[rustfmt::skip]
mod methods;
pub mod observer;
mod peers;
