// SPDX-License-Identifier: Apache-2.0
//! The procedures of the manual, each as an operator follows it.
//!
//! Holds     each procedure ends with a comparison of all members with the record.
//! Never     runs a command that the manual does not name.

mod authority;
mod backup;
mod migrate;
mod recover;
mod replace;
mod space;
mod upgrade;

use crate::drills::drill::Drill;
use crate::drills::plan::Procedure;

pub(super) use migrate::back_to_etcd_from;
pub(super) use recover::recover_lost_quorum;

pub(super) async fn play(drill: &mut Drill) {
    match drill.plan.procedure {
        Procedure::Backup => backup::over_the_network(drill).await,
        Procedure::FileBackup => backup::from_files(drill).await,
        Procedure::Recover => drop(recover::recover_lost_quorum(drill).await),
        Procedure::ResetPassword => recover::reset_root_password(drill).await,
        Procedure::Replace => replace::replace_member(drill).await,
        Procedure::FromLive => migrate::from_live(drill).await,
        Procedure::FromDataDir => migrate::from_data_dir(drill).await,
        Procedure::FromSnapshot => migrate::from_snapshot(drill).await,
        Procedure::BackToEtcd => migrate::back_to_etcd(drill).await,
        Procedure::Authority => authority::change_authority(drill).await,
        Procedure::FullDisk => space::full_disk(drill).await,
        Procedure::FullQuota => space::full_quota(drill).await,
        Procedure::Upgrade => upgrade::there_and_back(drill).await,
    }
}
