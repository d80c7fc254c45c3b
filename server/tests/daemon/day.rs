// SPDX-License-Identifier: Apache-2.0
//! A day of a cluster in fast motion, as one member's log shows it.
//!
//! Holds     that member runs all day, so each event is one line of its log.
//! Never     sleeps: it waits for the line.

use crate::{
    members::{MemberUrls, Members, run},
    membership::{add, remove},
    support::until,
};
use cairn_proto::etcdserverpb::{
    self as pb, AlarmType,
    alarm_request::AlarmAction::{self, Activate, Deactivate},
};
use cairn_tests::request::put;
use cairn_tests::server::Server;
use serde_json::Value;

/// A member reports a missing leader after ten election timeouts.
const FLAGS: [&str; 3] =
    ["--heartbeat-interval=20", "--election-timeout=200", "--strict-reconfig-check=false"];
const LEADERLESS: &str = "there is no leader: writes and linearizable reads wait";

/// Returns the line with this message and this field. Checks that it is the only one.
fn only<'a>(log: &'a [Value], message: &str, field: &str, value: impl Into<Value>) -> &'a Value {
    let value = value.into();
    let found: Vec<&Value> = log.iter().filter(|l| l["msg"] == message && l[field] == value).collect();
    assert_eq!(found.len(), 1, "{message} with {field} {value}: {found:#?}");
    found[0]
}

async fn wait_for(daemon: &mut Server, message: &str, field: &str, value: impl Into<Value>) {
    let value = value.into();
    daemon.wait_for_line(message, |line| line["msg"] == message && line[field] == value).await;
}

/// Waits until the log has this many such lines about leaders.
async fn wait_for_leaders(daemon: &mut Server, says: &str, count: usize) {
    daemon.wait_for_lines(says, |lines| count_of_leaders(lines, says) >= count).await;
}

fn count_of_leaders(lines: &[Value], says: &str) -> usize {
    let lines = lines.iter().filter_map(|line| line["msg"].as_str());
    lines.filter(|line| line.starts_with("raft.node: ") && line.contains(says)).count()
}

async fn alarm(urls: &MemberUrls, action: AlarmAction, member_id: u64) {
    let request = pb::AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Nospace as i32 };
    urls.maintenance().await.alarm(request).await.expect("an answer");
}

// rule: LG-8
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn each_event_of_a_day_is_one_line_of_the_log() {
    run(async {
        let mut members = Members::start(3, &FLAGS).await;
        let leader = members.leader().await;
        let (reader, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let urls = members.urls(reader);
        let ids = [members.id(0).await, members.id(1).await, members.id(2).await].map(|id| format!("{id:x}"));

        // First the leader is killed, and then another member, so that the quorum is lost.
        members.member(reader).read_all();
        let lost = count_of_leaders(members.member(reader).lines(), "lost leader");
        members.kill(leader);
        wait_for_leaders(members.member(reader), "lost leader", lost + 1).await;
        let elected = count_of_leaders(members.member(reader).lines(), "elected leader");
        wait_for_leaders(members.member(reader), "elected leader", elected + 1).await;
        members.kill(other);
        members.member(reader).wait_for(LEADERLESS).await;
        members.member(leader).begin();
        members.member(other).begin();
        members.leader().await;

        // An alarm, and a compaction.
        let raised_by = members.id(other).await;
        for action in [Activate, Activate, Deactivate, Deactivate] {
            alarm(&urls, action, raised_by).await;
        }
        let mut revision = 0;
        for _ in 0..10 {
            let done = urls.kv().await.put(put("k", "v")).await.expect("put").into_inner();
            revision = done.header.expect("a header").revision;
        }
        let request = pb::CompactionRequest { revision, physical: true };
        urls.kv().await.compact(request).await.expect("compacted");

        // A member is replaced by a new one, which begins as a learner.
        let gone = members.id(other).await;
        members.kill(other);
        remove(&urls, gone).await;
        let new = MemberUrls::new("new");
        let id = add(&urls, &new, true).await.member.expect("the new one").id;
        let joined = members.join(new, &FLAGS.map(str::to_owned));
        members.restart(joined).await;
        let cluster = urls.cluster().await;
        until(|| {
            let mut cluster = cluster.clone();
            async move { cluster.member_promote(pb::MemberPromoteRequest { id }).await.ok() }
        })
        .await;

        let id = format!("{id:x}");
        let peers = [0, 1, 2].map(|i| members.urls(i).peer);
        let daemon = members.member(reader);
        wait_for(daemon, "promote member", "peer-id", &*id).await;
        wait_for(daemon, "finished scheduled compaction", "compact-revision", revision).await;
        let log = daemon.lines();
        only(log, "alarm raised", "alarm", "NOSPACE");
        only(log, "alarm disarmed", "from", format!("{raised_by:x}"));
        let compacted = only(log, "finished scheduled compaction", "compact-revision", revision);
        assert_eq!(compacted["entries"], 9, "{compacted}");
        assert!(compacted["asked-by"].as_str().is_some_and(|by| by.starts_with("client 127.0.0.1:")));
        let removed = only(log, "removed member", "peer-id", format!("{gone:x}"));
        assert_eq!(removed["peer-name"], format!("m{other}"));
        only(log, "added member", "peer-id", &*id);
        let promoted = only(log, "promote member", "peer-id", &*id);
        assert_eq!(promoted["peer-name"], "new");

        // The log has one line for each new leader, with its name, and one for each lost leader.
        let leaders: Vec<&Value> =
            log.iter().filter(|l| l["msg"].as_str().is_some_and(|m| m.starts_with("raft.node: "))).collect();
        for (i, line) in leaders.iter().enumerate() {
            let says = if i % 2 == 0 { "elected leader" } else { "lost leader" };
            let id = line["leader-id"].as_str().expect("an id");
            let text = format!("{says} {id} at term {}", line["term"].as_u64().expect("a term"));
            assert!(line["msg"].as_str().is_some_and(|message| message.ends_with(&text)), "{leaders:#?}");
            let name = ids.iter().position(|known| known == id).map_or("new".into(), |i| format!("m{i}"));
            assert_eq!(line["leader-name"], name);
        }
        let waits: Vec<&Value> = log.iter().filter(|line| line["msg"] == LEADERLESS).collect();
        for i in [leader, other] {
            let described = format!("m{i} {} {}", ids[i], peers[i]);
            let told = waits[0]["waits-for"].as_str().expect("text");
            assert!(told.contains(&described), "{told} without {described}");
        }
    });
}
