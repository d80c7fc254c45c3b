// SPDX-License-Identifier: Apache-2.0
//! Small pure parts that several crates share: the syntax of values and metrics, and the token bucket of all rates.

pub mod bucket;
pub mod syntax;
