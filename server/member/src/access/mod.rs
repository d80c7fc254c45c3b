// SPDX-License-Identifier: Apache-2.0
//! The steps that all requests share: authorize, linearize, propose and read.
//!
//! Owns      the path of a write into the Raft log, and that of a read to the store.
//! Never     serves a call: `requests` combines these steps.

mod authorizer;
mod linearizer;
mod outcome;
mod preloader;
mod proposer;
mod reads;

pub(crate) use authorizer::{AuthContext, Authorizer, cancel_reason, fingerprint};
pub(crate) use linearizer::Linearizer;
pub use outcome::{PendingWrite, track_writes, untracked};
pub(crate) use preloader::Preloader;
pub(crate) use proposer::Proposer;
pub use reads::TxnResult;
pub(crate) use reads::{ONLY_STORE_DAMAGED, PAIRS_ON_THE_SPOT, ReadCost, StoreReader};
