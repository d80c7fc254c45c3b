// SPDX-License-Identifier: Apache-2.0
//! What only `cairnctl` may use. It can change in any release.

use crate::cli::{MemberArgs, RestoreArgs};
use crate::commands::recover;
use crate::interrupt::{self, OutputStage};
use crate::tasks::{TaskError, run_capturing};

/// Like `recover_cluster` with a new member, but returns the JSON report and prints nothing. The caller moves the
/// member to its place.
///
/// # Errors
/// As `restore_data_dir`.
pub fn recover_with_report(
    survivors: &[MemberArgs],
    new: &RestoreArgs,
) -> Result<serde_json::Value, TaskError> {
    let report = run_capturing(|output| recover::run(survivors, Some(new), None, output))?;
    *interrupt::stage() = OutputStage::WithCaller;
    Ok(report)
}
