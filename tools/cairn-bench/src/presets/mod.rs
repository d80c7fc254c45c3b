// SPDX-License-Identifier: Apache-2.0
//! The commands other than `matrix`.

pub mod catch_up;
pub mod cluster;
pub mod compaction;
pub mod compare;
pub mod guards;
mod report;
mod round;
pub mod scale;
pub mod single;
