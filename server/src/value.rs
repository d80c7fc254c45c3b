// SPDX-License-Identifier: Apache-2.0
//! Reads and prints values as Go's flag package does.
//!
//! Owns      the names under which this crate offers the functions of `cairn-syntax`.
//! Never     has a syntax of its own.

pub use cairn_syntax::{
    format_duration, nearest, parse_bool, parse_duration_ns, parse_int, parse_list, parse_uint, whole_number,
    wrapping,
};
