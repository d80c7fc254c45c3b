// SPDX-License-Identifier: Apache-2.0
//! The released tasks, which return the text of their failure.
//!
//! Owns      one wrapper for each.
//! Never     does work of its own.

use std::path::Path;

use cairn_mvcc::HashDone;

use crate::cli::{MemberArgs, RestoreArgs};
use crate::tasks;

#[deprecated = "use `restore_data_dir`"]
pub fn restore(args: &RestoreArgs, json: bool) -> Result<(), String> {
    tasks::restore_data_dir(args, json).map_err(|error| error.to_string())
}

#[deprecated = "use `restore_with_report`"]
pub fn restore_quietly(args: &RestoreArgs) -> Result<serde_json::Value, String> {
    tasks::restore_with_report(args).map_err(|error| error.to_string())
}

#[deprecated = "use `recover_cluster`"]
pub fn recover(survivors: &[MemberArgs], new: Option<&RestoreArgs>, json: bool) -> Result<(), String> {
    tasks::recover_cluster(survivors, new, None, json).map_err(|error| error.to_string())
}

#[deprecated = "use `convert_etcd_dirs`"]
pub fn from_etcd_dir(args: &RestoreArgs, log: Option<&Path>, json: bool) -> Result<(), String> {
    let member = MemberArgs { dir: args.file.clone(), wal_dir: log.map(Path::to_path_buf) };
    tasks::convert_etcd_dirs(&[member], None, args, json).map_err(|error| error.to_string())
}

#[deprecated = "use `verify_snapshot`"]
pub fn check_snapshot(file: &Path) -> Result<(), String> {
    tasks::verify_snapshot(file).map_err(|error| error.to_string())
}

#[deprecated = "use `shrink_store`"]
pub fn shrink(store: &Path) -> Result<(), String> {
    tasks::shrink_store(store).map_err(|error| error.to_string())
}

#[deprecated = "use `hash_member`"]
pub fn hash_of_member(dir: &Path, revision: i64) -> Result<HashDone, String> {
    tasks::hash_member(dir, revision).map_err(|error| error.to_string())
}

#[deprecated = "use `hash_database`"]
pub fn hash_of_database(file: &Path, scratch: &Path, revision: i64) -> Result<HashDone, String> {
    tasks::hash_database(file, scratch, revision).map_err(|error| error.to_string())
}
