// SPDX-License-Identifier: Apache-2.0
//! Plain data that several folders share, without locks, tasks or files.

mod client;
mod clock;
mod comparison;
mod names;
pub(crate) mod observer;
mod progress;
mod reports;
pub mod stages;
pub(crate) mod start_error;

pub use client::{AuthConfig, Caller, TokenKind};
pub(crate) use client::{ClientContext, Token};
pub(crate) use clock::{MemberClock, wall_s};
pub use comparison::{AtStart, CompareConfig};
pub(crate) use comparison::{ComparisonStatus, PEER_SLICE_COST, RevisionSlice, SLICE_COST, SliceError};
pub use names::printable;
pub(crate) use progress::{ComparisonProgress, RoundPosition};
pub use reports::{DefragmentError, DiskShortage, ErasureError, PeerStats};
