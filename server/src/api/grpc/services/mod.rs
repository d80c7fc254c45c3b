// SPDX-License-Identifier: Apache-2.0
//! The services off the hot path.
//!
//! Owns      their handlers.
//! Never     reads or writes a frame.

pub(super) mod election;
pub(super) mod health;
pub(super) mod lock;
pub(super) mod maintenance;
mod wait_queue;

use super::{message, status};
