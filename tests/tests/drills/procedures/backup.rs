// SPDX-License-Identifier: Apache-2.0
//! docs/recovery.md: back up beside a writer, lose every member, and restore.
//!
//! Owns      the steps with `cairnctl backup`, and those with `engine backup`.
//! Holds     a backup has every write that was acknowledged before its command began.

use std::fs;
use std::path::PathBuf;

use cairn_tests::server::Server;
use rand::Rng as _;

use crate::drills::drill::{Changes, Drill, abort, restore_flags, start};
use crate::drills::operator::Step;
use crate::drills::plan::Trouble;

pub(super) const BUMP: i64 = 1_000_000_000;

pub(super) async fn over_the_network(drill: &mut Drill) {
    let mut old = drill.cluster_with_history(&drill.cairn_program()).await;
    let backup = format!("{} backup backups --keep=1", drill.access(&old));
    drill.run(Step::cairnctl(&backup), &mut old).await;
    let writer = drill.start_writer(&old);
    let required = drill.workload.count();
    drill.run(Step::cairnctl(&backup), &mut old).await;
    abort(writer).await;
    drill.stop_all(&mut old).await;
    let newest = backups(drill).pop().expect("the command has left a backup");
    if drill.plan.trouble == Trouble::WrongMember {
        back_up_empty_members(drill, &mut old, &backup).await;
    }

    let mut new = drill.new_members(&drill.cairn_program());
    let bump = restore(drill, &mut new, &format!("snapshot restore {}", newest.display())).await;
    drill.verify_restored(&new, required, Changes { bump, ..Changes::default() }).await;
}

/// The members return on empty disks, with the same cluster id, and the schedule runs on.
async fn back_up_empty_members(drill: &mut Drill, members: &mut [Server], backup: &str) {
    if drill.workload.record.borrow().state.revision == 1 {
        return;
    }
    drill.trouble_reached = true;
    for member in &*members {
        fs::remove_dir_all(member.data_dir()).expect("the directory is ours");
    }
    start(members).await;
    for _ in 0..2 {
        drill.run_once(&mut Step::cairnctl(backup), members).await;
    }
}

/// Returns the files that an operator takes for backups, oldest first.
fn backups(drill: &Drill) -> Vec<PathBuf> {
    let entries = fs::read_dir(drill.path("backups")).expect("the directory of the backups");
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("an entry").path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "db"));
    files.sort();
    files
}

/// Makes the directory of each member with a command of `cairnctl`, and starts them. Returns the bump of the revision.
pub(super) async fn restore(drill: &mut Drill, members: &mut [Server], command: &str) -> i64 {
    let bump = if drill.rng.random_ratio(1, 4) { BUMP } else { 0 };
    let flags = format!("--bump-revision={bump}");
    for index in 0..members.len() {
        let line = format!("{command} {} {flags}", restore_flags(members, index));
        drill.run(Step::cairnctl(line).makes_member(&mut members[index]), &mut []).await;
    }
    drill.start_restored(members).await;
    bump
}

pub(super) async fn from_files(drill: &mut Drill) {
    let mut old = drill.cluster_with_history(&drill.cairn_program()).await;
    // The backup has what its member knows to be committed. This comparison makes every member know it.
    drill.compare(&old, drill.workload.count(), Changes::default()).await;
    let required = drill.workload.count();
    let source = old[drill.rng.random_range(0..old.len())].data_dir();
    let writer = drill.start_writer(&old);
    let backup = Step::engine(format!("backup {} today.backup", source.display()));
    drill.run(backup.makes_file(drill.path("today.backup")), &mut old).await;
    abort(writer).await;
    drop(old);

    let mut new = drill.new_members(&drill.cairn_program());
    for index in 0..new.len() {
        let flags = restore_flags(&new, index).replace("--data-dir=", "");
        let line = format!("restore today.backup {flags}");
        drill.run(Step::engine(line).makes_member(&mut new[index]), &mut []).await;
    }
    drill.start_restored(&mut new).await;
    drill.verify_restored(&new, required, Changes::default()).await;
}
