// SPDX-License-Identifier: Apache-2.0
//! docs/recovery.md: recover from a lost quorum, and reset root's password.
//!
//! Owns      the loss of members, and the steps with `cairnctl recover`.
//! Holds     the new cluster lacks only writes of which the command has said that they may be lost.

use std::fs;

use cairn_tests::server::Server;
use rand::Rng as _;

use super::backup::restore;
use crate::drills::drill::{Changes, Drill, abort, data_dirs, restore_flags};
use crate::drills::operator::Step;
use crate::drills::plan::{Size, Trouble};

/// Returns the members of the new cluster.
pub(crate) async fn recover_lost_quorum(drill: &mut Drill) -> Vec<Server> {
    let mut old = drill.cluster_with_history(&drill.cairn_program()).await;
    drill.compare(&old, drill.workload.count(), Changes::default()).await;
    let everywhere = drill.workload.count();
    if matches!(drill.plan.trouble, Trouble::Frozen | Trouble::WrongMember) {
        drill.leave_behind(&old, 0).await;
        drill.trouble_reached = true;
        old[0].kill();
    }
    let writer = drill.start_writer(&old);
    drill.stop_all(&mut old).await;
    abort(writer).await;

    // With two directories nothing may be lost, even if the first is behind.
    let left = if drill.plan.trouble == Trouble::Frozen || drill.rng.random_ratio(1, 3) { 2 } else { 1 };
    let left =
        if drill.plan.trouble == Trouble::WrongMember || drill.plan.size == Size::Huge { 1 } else { left };
    for lost in &old[left..] {
        fs::remove_dir_all(lost.data_dir()).expect("the directory is ours");
    }
    let command = format!("recover {}", data_dirs(&old[..left]));
    let report = drill.run(Step::cairnctl(&command), &mut []).await;
    let required = match revision_before_loss(&report) {
        Some(revision) => drill.workload.record.borrow().count_until(revision).max(everywhere),
        None => drill.workload.count(),
    };
    assert_eq!(
        revision_before_loss(&report).is_some(),
        left == 1,
        "only a lost quorum can take writes along"
    );

    let mut new = drill.new_members(&drill.cairn_program());
    let accepted = if left == 1 { "--accept-loss=missing-voters" } else { "" };
    let bump = restore(drill, &mut new, &format!("{command} {accepted}")).await;
    drill.verify_restored(&new, required, Changes { bump, ..Changes::default() }).await;
    new
}

fn revision_before_loss(report: &str) -> Option<i64> {
    let (_, rest) = report.rsplit_once("writes after revision ")?;
    Some(rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().expect("a revision"))
}

pub(super) async fn reset_root_password(drill: &mut Drill) {
    const NEW_PASSWORD: &str = "a new secret";
    let mut old = drill.cluster_with_history(&drill.cairn_program()).await;
    if drill.plan.trouble == Trouble::Frozen {
        drill.leave_behind(&old, 0).await;
        old[0].kill();
    }
    let writer = drill.start_writer(&old);
    drill.stop_all(&mut old).await;
    abort(writer).await;

    let mut new = drill.new_members(&drill.cairn_program());
    let input = format!("{NEW_PASSWORD}\n");
    for index in 0..new.len() {
        let line =
            format!("recover {} --reset-root-password {}", data_dirs(&old), restore_flags(&new, index));
        drill.run(Step::cairnctl(line).input(&input).makes_member(&mut new[index]), &mut []).await;
    }
    drill.start_restored(&mut new).await;
    let changes = Changes { root_password: Some(NEW_PASSWORD), ..Changes::default() };
    drill.verify_restored(&new, drill.workload.count(), changes).await;
}
