// SPDX-License-Identifier: Apache-2.0
//! Operations on the data directory of a member that is not running. One that changes the directory locks it first.

use crate::{
    settings::options::MemberOptions, storage::disk::datadir::DataDir, types::start_error::StartError,
};

pub use crate::peer::replication::repair::{
    fetch_store, peer_urls_in_store, quarantine_store, recorded_peers,
};

/// Refuses a data directory that etcd created, before anything is written into it.
pub fn check_owner(options: &MemberOptions) -> Result<(), StartError> {
    DataDir::check_owner(options)
}

/// Empties the data directory, so that another member can start there.
pub fn clear_data_dir(options: &MemberOptions) -> Result<(), StartError> {
    DataDir::clear(options)
}
