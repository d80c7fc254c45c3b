// SPDX-License-Identifier: Apache-2.0
//! docs/upgrading.md: a rolling upgrade from the released build, and back, beside a writer.
//!
//! Owns      the change of each member's program.
//! Holds     every mix of the two builds takes writes, and has all earlier ones.

use cairn_tests::server::Server;
use cairn_tests::tools;
use rustix::process::Signal;

use crate::drills::drill::{Drill, finish, program};
use crate::drills::plan::Trouble;

pub(super) async fn there_and_back(drill: &mut Drill) {
    let Some(released) = tools::fixture("last-release") else { return };
    let mut members = drill.cluster_with_history(&program(released.clone())).await;
    for build in [tools::cairn(), released] {
        for index in 0..members.len() {
            drill.log(format!("m{index} becomes {}", build.display()));
            members[index].become_another(&build);
            restart(drill, &mut members, index).await;
            drill.verify(&members).await;
        }
    }
}

async fn restart(drill: &mut Drill, members: &mut [Server], index: usize) {
    let next = (index + 1) % members.len();
    if drill.plan.trouble == Trouble::Frozen {
        // The next member falls behind, and must catch up while this one changes.
        drill.leave_behind(members, next).await;
        members[next].signal(Signal::CONT);
    }
    let writer = drill.start_writer(&*members);
    drill.stop(&mut members[index]).await;
    drill.start_restored(&mut members[index..=index]).await;
    finish(writer).await;
}
