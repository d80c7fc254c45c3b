// SPDX-License-Identifier: Apache-2.0
//! The tests that run a member in their own process, and read its log lines.

#![allow(clippy::disallowed_methods, reason = "a test may block")]

mod disk;
mod log_lines;
mod scrub;
