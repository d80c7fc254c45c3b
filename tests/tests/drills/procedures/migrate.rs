// SPDX-License-Identifier: Apache-2.0
//! docs/migrating.md: the three ways in from etcd, and the way back.
//!
//! Owns      their steps, and the work that etcd must then be able to do.
//! Holds     after a cut-over with status 0, the source acknowledges no write that Cairn lacks.

use std::path::PathBuf;
use std::time::Duration;

use cairn_tests::server::Server;
use cairn_tests::tools;
use rand::Rng as _;
use rustix::process::Signal;

use super::backup::restore;
use super::space::free_space;
use crate::drills::drill::{Changes, Drill, abort, data_dirs, finish, restore_flags, start};
use crate::drills::operator::Step;
use crate::drills::plan::{Size, Trouble};
use crate::drills::record::ROOT_PASSWORD;
use crate::drills::session::Session;

const OPERATIONS_AFTER_DATABASE: usize = 30;

pub(super) async fn from_live(drill: &mut Drill) {
    let mut members = drill.cluster_with_history(&drill.etcd_program()).await;
    let mut target = drill.new_members(&drill.cairn_program());
    start(&mut target).await;
    // The fence does not stop changes of users and roles, so the manual asks for a pause of those.
    drill.workload.changes_users = false;
    let mut writer = drill.start_writer(&members);
    let mut from = drill.urls(&members);
    if drill.plan.trouble == Trouble::WrongMember {
        drill.trouble_reached = true;
        let follower = (Session::new(&members).leader().await + 1) % members.len();
        from = drill.world.url(&members[follower]);
    }
    let mut line =
        format!("migrate live --from={from} --from-user=root:{ROOT_PASSWORD} --to={}", drill.urls(&target));
    line += " --cut-over --dial-timeout=10s";
    if drill.rng.random_ratio(1, 3) {
        line += " --compare-after";
    }
    let writers_stop = drill.plan.trouble != Trouble::SlowWriter && drill.rng.random_ratio(1, 4);
    if writers_stop {
        finish(writer.take()).await;
        line += " --writers-stopped";
    }

    // The trouble may strike either side.
    members.append(&mut target);
    drill.run(Step::cairnctl(line).progress_lines(3), &mut members).await;
    let target = members.split_off(drill.plan.members);
    abort(writer).await;
    if !writers_stop {
        for member in &members {
            // A client that has not heard of the migration writes. If the source takes it, Cairn must have it.
            let write = drill.workload.draw_bulk(1, 1);
            let result = drill.workload.attempt(&mut Session::new([member]), write).await;
            drill.log(format!("a late write to {}: {result:?}", member.url()));
        }
    }
    drill.verify(&target).await;
}

pub(super) async fn from_data_dir(drill: &mut Drill) {
    let mut old = drill.cluster_with_history(&drill.etcd_program()).await;
    let databases = save_sound_databases(drill, &old).await;
    if drill.plan.size != Size::Empty {
        drill.workload.send_mixed(&mut Session::new(&old), OPERATIONS_AFTER_DATABASE).await;
    }
    if matches!(drill.plan.trouble, Trouble::Frozen | Trouble::WrongMember) {
        drill.leave_behind(&old, 0).await;
        old[0].kill();
    }
    let writer = drill.start_writer(&old);
    drill.stop_all(&mut old).await;
    abort(writer).await;
    if drill.plan.trouble == Trouble::WrongMember {
        drill.trouble_reached = true;
        raise_term(&mut old[0], drill.plan.surroundings.election_timeout()).await;
    }
    for (member, database) in old.iter().zip(databases) {
        std::fs::copy(database, member.data_dir().join("member/snap/db")).expect("the drill's files");
    }

    let mut new = drill.new_members(&drill.cairn_program());
    let bump = restore(drill, &mut new, &format!("restore {}", data_dirs(&old))).await;
    drill.verify_restored(&new, drill.workload.count(), Changes { bump, ..Changes::default() }).await;
}

/// Saves the database of each idle member whose kill could spoil it. The drill puts these back after the kill, as if
/// etcd had committed nothing since. So the later writes come from the log.
async fn save_sound_databases(drill: &mut Drill, members: &[Server]) -> Vec<PathBuf> {
    if !drill.can_lose_a_write(&members[0]) {
        return Vec::new();
    }
    drill.compare(members, drill.workload.count(), Changes::default()).await;
    let mut databases = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let name = format!("m{index}.db");
        let line = format!("{} snapshot save {name}", drill.access_with_timeouts([member]));
        drill.run(Step::plain(drill.etcd.etcdctl.clone(), line), &mut []).await;
        databases.push(drill.path(&name));
    }
    databases
}

/// Lets a member that is behind stand for election alone, until its term is the highest.
async fn raise_term(member: &mut Server, election_timeout: Duration) {
    const ELECTIONS: usize = 5;
    let logged = member.log().len();
    let start = std::time::Instant::now();
    let limit = cairn_tests::cluster::HUNG + 2 * ELECTIONS as u32 * election_timeout;
    member.give(["--pre-vote=false".to_owned()]);
    member.begin();
    while member.log()[logged..].matches("became candidate at term").count() < ELECTIONS {
        assert!(start.elapsed() < limit, "the member never stands for election");
        tokio::time::sleep(cairn_tests::cluster::RETRY).await;
    }
    member.kill();
}

pub(super) async fn from_snapshot(drill: &mut Drill) {
    let mut old = drill.cluster_with_history(&drill.etcd_program()).await;
    finish(drill.start_writer(&old)).await;
    // A member of etcd sends what it has, even if it is behind. This comparison waits until none is.
    drill.compare(&old, drill.workload.count(), Changes::default()).await;
    let save = Step::plain(
        drill.etcd.etcdctl.clone(),
        format!("{} snapshot save etcd.db", drill.access_with_timeouts(&old[..1])),
    );
    drill.run(save, &mut old).await;
    drop(old);

    let mut new = drill.new_members(&drill.cairn_program());
    let mut changes = Changes::default();
    if matches!(drill.plan.trouble, Trouble::Tool(_)) || drill.rng.random() {
        changes.bump = restore(drill, &mut new, "snapshot restore etcd.db").await;
    } else {
        restore_with_etcdutl(drill, &mut new, "etcd.db").await;
    }
    drill.verify_restored(&new, drill.workload.count(), changes).await;
}

async fn restore_with_etcdutl(drill: &mut Drill, members: &mut [Server], file: &str) {
    for index in 0..members.len() {
        let line = format!("snapshot restore {file} {}", restore_flags(members, index));
        drill.run(Step::plain(drill.etcd.etcdutl.clone(), line), &mut []).await;
        // The drills do not test etcd's syncs.
        if let Some(volume) = drill.world.volume(&members[index]) {
            volume.sync();
        }
    }
    drill.start_restored(members).await;
}

pub(super) async fn back_to_etcd(drill: &mut Drill) {
    let mut members = drill.cluster_with_history(&drill.cairn_program()).await;
    finish(drill.start_writer(&members)).await;
    back_to_etcd_from(drill, &mut members).await;
}

/// Moves a cluster to etcd, which then compacts, deletes half, defragments and restarts.
pub(crate) async fn back_to_etcd_from(drill: &mut Drill, members: &mut [Server]) {
    if drill.plan.trouble == Trouble::WrongMember {
        drill.trouble_reached = true;
        drill.leave_behind(members, 0).await;
        members[0].signal(Signal::CONT);
    }
    let line = format!("{} snapshot save cairn.db", drill.access_with_timeouts(&members[..1]));
    let is_interrupted = matches!(drill.plan.trouble, Trouble::Tool(_));
    let program = if drill.rng.random() { tools::cairnctl() } else { drill.etcd.etcdctl.clone() };
    drill.run(if is_interrupted { Step::cairnctl(line) } else { Step::plain(program, line) }, members).await;

    let mut etcd = drill.new_members(&drill.etcd_program());
    restore_with_etcdutl(drill, &mut etcd, "cairn.db").await;
    drill.verify(&etcd).await;
    // No trouble strikes here, because this part tests etcd on its new files.
    let trouble = std::mem::replace(&mut drill.plan.trouble, Trouble::None);
    free_space(drill, &mut etcd, crate::drills::workload::FOLDERS / 2).await;
    drill.plan.trouble = trouble;
    for member in &mut etcd {
        member.stop().await;
        member.restart().await;
    }
    drill.verify(&etcd).await;
}
