// SPDX-License-Identifier: Apache-2.0
//! Plain data that several layers share.
//!
//! Owns      types without locks, tasks or files.
//! Never     imports another module of this crate, except `flags` for defaults.

mod auth;
mod client;
mod clock;
mod comparison;
mod names;
pub(crate) mod observer;
mod progress;
mod reports;
pub mod stages;
pub(crate) mod start_error;

pub use auth::{AuthConfig, TokenKind};
pub use client::Caller;
pub(crate) use client::{ClientContext, Token};
pub(crate) use clock::{MemberClock, wall_s};
pub use comparison::{AtStart, CompareConfig};
pub(crate) use comparison::{ComparisonStatus, PEER_SLICE_COST, RevisionSlice, SLICE_COST, SliceError};
pub use names::printable;
pub(crate) use progress::{ComparisonProgress, RoundPosition};
pub use reports::{DefragmentError, DiskShortage, ErasureError, PeerStats};
