// SPDX-License-Identifier: Apache-2.0
//! docs/recovery.md: a full quota and a full disk.
//!
//! Owns      the filling of both, and the steps that give space back.
//! Holds     full members restart, serve all their data, and take writes again after these steps.

use cairn_proto::errors;
use cairn_tests::server::Server;
use cairn_tests::tools;
use cairn_tests::volume::FileSystem;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;

use crate::drills::drill::{Changes, Drill, start};
use crate::drills::operator::Step;
use crate::drills::record::Operation;
use crate::drills::session::Session;
use crate::drills::workload::{FOLDERS, KEY_PREFIX, VALUE_BYTES_MAX};

const MIB: usize = 1 << 20;

pub(super) async fn full_quota(drill: &mut Drill) {
    let quota = drill.plan.size.footprint_bytes() + 16 * MIB;
    let program = drill.cairn_program().arg(format!("--quota-backend-bytes={quota}"));
    let mut members = drill.cluster_with_history(&program).await;
    fill(drill, &members, quota).await;
    restart_and_free_space(drill, &mut members).await;
}

pub(super) async fn full_disk(drill: &mut Drill) {
    // The log and the store each hold a write for some time.
    let disk_mib = 3 * drill.plan.size.footprint_bytes() / MIB + drill.rng.random_range(32..100);
    let file_system = drill.plan.surroundings.file_system;
    // A real file system needs space for itself.
    let disk_mib = disk_mib as u32 + file_system.map_or(0, FileSystem::mib_min);
    drill.world.disk_mib = disk_mib;
    drill.world.needs_disks = true;
    let mut members = drill.new_members(&drill.cairn_program());
    if members.iter().any(|member| drill.world.volume(member).is_none()) {
        return;
    }
    start(&mut members).await;
    drill.write_history(&mut members).await;
    fill(drill, &members, disk_mib as usize * MIB).await;
    if drill.rng.random() {
        drill.log("another program takes the last bytes");
        for member in &members {
            drill.world.volume(member).expect("each member has a disk").fill();
        }
    }
    restart_and_free_space(drill, &mut members).await;
}

/// Writes until a member refuses for lack of space.
async fn fill(drill: &mut Drill, members: &[Server], capacity_bytes: usize) {
    const WRITE_BYTES: usize = 200_000;
    let value_bytes = *[2_000, 10_000, VALUE_BYTES_MAX / 5].choose(&mut drill.rng).expect("sizes");
    let mut session = Session::new(members);
    drill.world.remove_distance();
    for _ in 0..2 * capacity_bytes / WRITE_BYTES {
        let write = drill.workload.draw_bulk(WRITE_BYTES, value_bytes);
        if drill
            .workload
            .attempt(&mut session, write)
            .await
            .is_err_and(|s| s.message() == errors::NO_SPACE.text)
        {
            drill.world.restore_distance();
            return drill.log(format!("the store is full after {} operations", drill.workload.count()));
        }
    }
    panic!("the members have taken twice their space");
}

async fn restart_and_free_space(drill: &mut Drill, members: &mut [Server]) {
    drill.stop_all(members).await;
    start(members).await;
    drill.compare(members, drill.workload.count(), Changes::default()).await;
    free_space(drill, members, FOLDERS * 3 / 4).await;
    drill
        .run(Step::plain(tools::cairnctl(), format!("{} alarm disarm", drill.access(&*members))), members)
        .await;
    let mut session = Session::new(&*members);
    drill.workload.send(&mut session, drill.workload.draw_bulk(VALUE_BYTES_MAX, 10_000)).await;
    drill.verify(members).await;
}

/// Compacts, deletes the keys of `folders` folders, compacts again, and defragments.
pub(super) async fn free_space(drill: &mut Drill, members: &mut [Server], folders: u32) {
    let access = drill.access(&*members);
    compact(drill, members).await;
    for folder in 0..folders {
        let prefix = format!("{KEY_PREFIX}{folder}/");
        drill.run(Step::plain(tools::cairnctl(), format!("{access} del {prefix} --prefix")), members).await;
        drill.workload.record.borrow_mut().acknowledge(Operation::DeletePrefix(prefix.into()));
    }
    compact(drill, members).await;
    drill.run(Step::plain(tools::cairnctl(), format!("{access} defrag")), members).await;
}

async fn compact(drill: &mut Drill, members: &mut [Server]) {
    let (revision, compacted) = {
        let state = &drill.workload.record.borrow().state;
        (state.revision, state.compact_revision)
    };
    if revision > compacted {
        let line = format!("{} compaction --physical {revision}", drill.access(&*members));
        drill.run(Step::plain(tools::cairnctl(), line).done_if(errors::COMPACTED.text), members).await;
        drill.workload.record.borrow_mut().acknowledge(Operation::Compact(revision));
    }
}
