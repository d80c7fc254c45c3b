// SPDX-License-Identifier: Apache-2.0
//! The tests that call the daemon's library in their own process.
//!
//! Owns      the list of test files. They are one program, so that Cargo compiles and links what they share once.
//! Holds     they share a process, so none of them may depend on process-wide state.

#![allow(clippy::disallowed_methods, reason = "a test may block")]

mod cold;
mod configurations;
mod flags;
mod member;
