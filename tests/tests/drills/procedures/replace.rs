// SPDX-License-Identifier: Apache-2.0
//! docs/cluster.md: replace a member beside a writer.
//!
//! Owns      the start of the new member with the flags that the command prints.
//! Holds     the cluster ends with as many voters as it had.

use cairn_proto::etcdserverpb as pb;
use cairn_tests::cluster::accepted;
use cairn_tests::server::Server;
use rand::Rng as _;

use crate::drills::drill::{Drill, finish};
use crate::drills::operator::Step;
use crate::drills::plan::Trouble;
use crate::drills::session::{Session, rpc};

/// The flags that only the command knows. The drill chooses the addresses to listen on.
const JOIN_FLAGS: [&str; 3] = ["--name=", "--initial-cluster=", "--initial-cluster-state="];

pub(super) async fn replace_member(drill: &mut Drill) {
    let mut members = drill.cluster_with_history(&drill.cairn_program()).await;
    let writer = drill.start_writer(&members[..2]);
    let access = drill.access(&members);
    if drill.plan.trouble == Trouble::WrongMember {
        drill.trouble_reached = true;
        let line = format!("{access} member replace m2 m1 --peer-urls={}", members[1].peer_url());
        drill.run_once(&mut Step::plain(cairn_tests::tools::cairnctl(), line), &mut []).await;
        assert_eq!(voters(&members[0]).await, ["m0", "m1", "m2"]);
    }

    let mut old = members.pop().expect("three members");
    let mut new = drill.new_member(&drill.cairn_program());
    if drill.rng.random() {
        drill.log("m2 is lost");
        old.kill();
    }
    let line = format!("{access} member replace m2 m3 --peer-urls={}", new.peer_url());
    let mut start_new = |stdout: &str| {
        let whole_lines = stdout.rsplit_once('\n').map_or("", |(lines, _)| lines);
        let is_join_flag = |word: &&str| JOIN_FLAGS.iter().any(|flag| word.starts_with(flag));
        let flags: Vec<String> =
            whole_lines.split_whitespace().filter(is_join_flag).map(str::to_owned).collect();
        if flags.len() >= JOIN_FLAGS.len() && !new.is_running() {
            new.give(flags);
            new.begin();
        }
    };
    drill.run(Step::cairnctl(line).progress_lines(3).on_output(&mut start_new), &mut members).await;
    finish(writer).await;

    members.push(new);
    drill.verify(&members).await;
    assert_eq!(voters(&members[0]).await, ["m0", "m1", "m3"]);
}

/// Returns the names of all members, none of which may be a learner.
async fn voters(member: &Server) -> Vec<String> {
    let list = accepted(async || {
        let mut session = Session::new([member]);
        session.log_in().await?;
        rpc!(session, cluster.member_list, pb::MemberListRequest { linearizable: true })
    });
    let mut members = list.await.members;
    assert!(members.iter().all(|member| !member.is_learner), "{members:?}");
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members.into_iter().map(|member| member.name).collect()
}
