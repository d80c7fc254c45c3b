// SPDX-License-Identifier: Apache-2.0
//! Three members with 8 GB each: one gets other data, is found and is replaced. Then the leader is killed.
//!
//! Owns      the steps: `fill`, `join`, `difference`, `replace`, `leader`, `hashes` and `summary`.
//! Holds     in a full run no flag helps the members to find the difference. No checksum shows it.
//! Never     restarts the member that it changes: a snapshot could then replace the changed store.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::errors;
use cairn_proto::etcdserverpb::alarm_request::AlarmAction;
use cairn_proto::etcdserverpb::{self as pb, AlarmType};
use cairn_tests::client::Client;
use cairn_tests::process::cluster_flags;
use cairn_tests::scale;
use cairn_tests::server::Server;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::large::fixture::Fixture;
use crate::large::load::RunningLoad;
use crate::large::report::{StepRunner, figure, goal, progress, seconds};
use crate::large::requests::{self, POLL_INTERVAL, accepted, change};
use crate::large::settings::{MB, Settings};
use crate::large::tree_file::{MARKER, change_marker};

const MEMBERS: usize = 3;
const MARKER_KEY: &str = "/marker";
/// The member that gets other data and is replaced.
const ODD: usize = 2;
const ALARM_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// CI does not wait five seconds for a change of the members, a minute for a comparison, or a second for a leader.
const TINY_FLAGS: [&str; 4] = [
    "--strict-reconfig-check=false",
    "--compact-hash-check-time=500ms",
    "--heartbeat-interval=50",
    "--election-timeout=500",
];

#[test]
fn three_large_members_find_a_difference_replace_one_and_lose_their_leader() {
    let tiny = Settings {
        store_bytes: 2 * MB,
        memory_bytes: 0,
        nodes: 50,
        steady: Duration::from_millis(300),
        compact_every: Duration::from_secs(60),
        step_timeout: Duration::from_secs(120),
        skipped: Vec::new(),
    };
    let full = Settings {
        store_bytes: 8000 * MB,
        memory_bytes: 0,
        nodes: 5000,
        steady: Duration::from_secs(20),
        compact_every: Duration::from_secs(60),
        step_timeout: Duration::from_secs(20 * 60),
        skipped: Vec::new(),
    };
    let settings = Settings::choose(tiny, full);
    let mut steps = StepRunner::new(&settings);
    let mut fixture = Fixture::new(&steps, settings, MEMBERS);
    if !scale::is_full() {
        fixture.members.iter_mut().for_each(|member| member.give(TINY_FLAGS.map(str::to_owned)));
    }
    if steps.run("fill", fixture.fill(0)).is_some()
        && steps.run("join", found_cluster(&mut fixture)).is_some()
    {
        steps.run("difference", plant_difference(&mut fixture));
        steps.run("replace", replace_member(&mut fixture));
        steps.run("leader", kill_leader(&mut fixture));
        steps.run("hashes", compare_hashes(&mut fixture));
    }
    steps.run("summary", fixture.sum_up());
    steps.finish();
}

/// Writes the value that will be changed, and adds the other members. They get the store as a snapshot.
async fn found_cluster(fixture: &mut Fixture) {
    let put = pb::PutRequest { key: MARKER_KEY.into(), value: MARKER.to_vec().into(), ..Default::default() };
    fixture.clients[0].kv.put(put).await.expect("a write");
    for index in 1..MEMBERS {
        add_member(fixture, index, &format!("m{index}"), &format!("join.member-{index}")).await;
    }
}

/// Adds a member with an empty directory as a learner, and promotes it. The members before it must vote.
pub(super) async fn add_member(fixture: &mut Fixture, index: usize, name: &str, figure_name: &str) {
    let voters = fixture.clients[..index].to_vec();
    let id = add_learner(&voters, &mut fixture.members[index], name).await;
    let begin = Instant::now();
    let learner = fixture.clients[index].clone();
    fixture.members[index].begin();
    let joining = async {
        let wanted = requests::revision(&voters).await;
        let revision = |status: pb::StatusResponse| status.header.unwrap_or_default().revision;
        while requests::try_status(&learner).await.map(revision) < Some(wanted) {
            sleep(POLL_INTERVAL).await;
        }
        seconds(&format!("{figure_name}.until-it-has-the-store"), begin.elapsed());
        let promote = |mut voter: Client| async move {
            voter.cluster.member_promote(pb::MemberPromoteRequest { id }).await
        };
        change("the promotion", &voters, errors::MEMBER_NOT_LEARNER.text, promote).await;
    };
    fixture.while_alive(joining).await;
    fixture.wait_until_current(index).await;
    seconds(&format!("{figure_name}.until-it-serves"), begin.elapsed());
    let snapshots = fixture.members[0].log().matches("\"sending database snapshot\"").count();
    progress(format_args!("the first member has begun {snapshots} snapshots so far"));
}

/// Adds a learner to the list of members, and gives it the flags to join with. Returns its id.
async fn add_learner(voters: &[Client], learner: &mut Server, name: &str) -> u64 {
    let url = learner.peer_url();
    let add = |mut voter: Client| {
        let request = pb::MemberAddRequest { peer_urls: vec![url.clone()], is_learner: true };
        async move { voter.cluster.member_add(request).await }
    };
    change("the new member", voters, errors::PEER_URL_EXIST.text, add).await;
    let list = |mut voter: Client| async move {
        voter.cluster.member_list(pb::MemberListRequest { linearizable: true }).await
    };
    let members = accepted("the list of members", voters, list).await.members;
    let entry = |m: &pb::Member| format!("{}={}", if m.is_learner { name } else { &m.name }, m.peer_urls[0]);
    learner.give(cluster_flags(name, &members.iter().map(entry).collect::<Vec<_>>()));
    learner.give(["--initial-cluster-state=existing".to_owned()]);
    members.iter().find(|member| member.is_learner).expect("the learner is listed").id
}

/// Changes one value in one member's file, and waits for the alarm that names this member.
async fn plant_difference(fixture: &mut Fixture) {
    // CI compacts often, but only here: no watcher must resume in this step.
    let compact_every =
        if scale::is_full() { fixture.settings.compact_every } else { fixture.settings.steady };
    let load = RunningLoad::start("difference", fixture, compact_every).await;
    let clients = fixture.clients.clone();
    let id = member_id(fixture, ODD).await;
    assert_eq!(alarms(&clients).await, [], "the members are equal so far");
    // The file may also have copies that nothing uses.
    while read_marker(&clients[ODD]).await == MARKER {
        match change_marker(&fixture.members[ODD]) {
            Some(offset) => progress(format_args!("changed five bytes at offset {offset} of the tree file")),
            None => requests::defragment(&clients[ODD]).await,
        }
    }
    let begin = Instant::now();
    let compactions = load.compactions(fixture);
    assert_eq!(read_marker(&clients[0]).await, MARKER, "the others have the right value");
    let raised = loop {
        match alarms(&clients).await {
            none if none.is_empty() => fixture.while_alive(sleep(ALARM_POLL_INTERVAL)).await,
            raised => break raised,
        }
    };
    seconds("difference.until-the-alarm", begin.elapsed());
    figure("difference.compactions-until-the-alarm", load.compactions(fixture) - compactions);
    assert_eq!(raised, [pb::AlarmMember { member_id: id, alarm: AlarmType::Corrupt as i32 }]);
    // The alarm refuses writes, so the load cannot end in order before the next step has ended the alarm.
    load.abandon(fixture);
}

/// Removes the odd member, ends its alarm, and adds a new member in its place.
async fn replace_member(fixture: &mut Fixture) {
    fixture.start_members().await;
    let id = member_id(fixture, ODD).await;
    let others = fixture.clients[..ODD].to_vec();
    let remove =
        |mut other: Client| async move { other.cluster.member_remove(pb::MemberRemoveRequest { id }).await };
    change("the removal", &others, errors::MEMBER_NOT_FOUND.text, remove).await;
    fixture.members[ODD].kill();
    std::fs::remove_dir_all(fixture.members[ODD].data_dir()).expect("the directory is the test's own");
    disarm(&others).await;
    // A comparison that was under way may raise the alarm once more.
    let load = tokio::select! {
        load = RunningLoad::start_on("replace", fixture, ODD, fixture.settings.compact_every) => load,
        never = keep_disarming(&others) => never,
    };
    add_member(fixture, ODD, "new", "replace").await;
    assert_eq!(read_marker(&fixture.clients[ODD]).await, MARKER, "the new member has the right value");
    fixture.assert_no_write_is_lost("replace").await;
    let result = load.finish(fixture).await;
    goal("replace.failed-requests", result.failed_requests, 0.0);
    goal("replace.elections", result.elections, 0.0);
}

async fn keep_disarming<T>(members: &[Client]) -> T {
    loop {
        disarm(members).await;
        sleep(ALARM_POLL_INTERVAL).await;
    }
}

async fn disarm(members: &[Client]) {
    for pb::AlarmMember { member_id, alarm } in alarms(members).await {
        let request = pb::AlarmRequest { action: AlarmAction::Deactivate as i32, member_id, alarm };
        let send = |mut member: Client| async move { member.maintenance.alarm(request).await };
        accepted("the end of the alarm", members, send).await;
    }
}

async fn kill_leader(fixture: &mut Fixture) {
    let load = RunningLoad::start("leader", fixture, fixture.settings.compact_every).await;
    fixture.while_alive(sleep(fixture.settings.steady)).await;
    let leader = find_leader(fixture).await;
    fixture.ledger.set_hurried(true);
    fixture.ledger.wait_for_writes().await;
    let begin = Instant::now();
    fixture.members[leader].kill();
    fixture.ledger.set_hurried(false);
    fixture.ledger.wait_for_writes().await;
    seconds("leader.pause-of-writes", fixture.ledger.summary(begin).longest_gap);
    let begin = Instant::now();
    fixture.start_member(leader).await;
    seconds("leader.until-it-serves-again", begin.elapsed());
    fixture.assert_no_write_is_lost("leader").await;
    assert!(load.finish(fixture).await.elections > 0.0, "another member has taken the lead");
}

/// Checks that all members have the same hash of all their data, and no alarm.
async fn compare_hashes(fixture: &mut Fixture) {
    fixture.start_members().await;
    let begin = Instant::now();
    let revision = requests::revision(&fixture.clients).await;
    let hash = |member: &Client| {
        let member = [member.clone()];
        let ask = move |mut member: Client| async move {
            member.maintenance.hash_kv(pb::HashKvRequest { revision }).await
        };
        async move { accepted("the hash", &member, ask).await.hash }
    };
    let hashes: BTreeSet<u32> =
        JoinSet::from_iter(fixture.clients.iter().map(hash)).join_all().await.into_iter().collect();
    seconds("hashes.time", begin.elapsed());
    goal("hashes.different", hashes.len() as f64 - 1.0, 0.0);
    assert_eq!(hashes.len(), 1, "the members hold different data at revision {revision}");
    assert_eq!(alarms(&fixture.clients).await, []);
}

async fn member_id(fixture: &Fixture, index: usize) -> u64 {
    requests::status(&fixture.clients[index..=index]).await.header.expect("a header").member_id
}

async fn find_leader(fixture: &Fixture) -> usize {
    loop {
        let leader = requests::status(&fixture.clients).await.leader;
        for index in 0..MEMBERS {
            if member_id(fixture, index).await == leader {
                return index;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn alarms(members: &[Client]) -> Vec<pb::AlarmMember> {
    let list =
        |mut member: Client| async move { member.maintenance.alarm(pb::AlarmRequest::default()).await };
    accepted("the list of alarms", members, list).await.alarms
}

async fn read_marker(member: &Client) -> Vec<u8> {
    let read = |mut member: Client| async move {
        member.kv.range(pb::RangeRequest { key: MARKER_KEY.into(), ..Default::default() }).await
    };
    accepted("a read", std::slice::from_ref(member), read).await.kvs[0].value.to_vec()
}
