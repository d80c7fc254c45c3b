// SPDX-License-Identifier: Apache-2.0
//! Small pure parts that several crates share: the syntax of values and metrics, text for people, the token bucket,
//! and the ids of alarms.

pub mod alarms;
pub mod bucket;
pub mod syntax;
pub mod text;
