// SPDX-License-Identifier: Apache-2.0
//! `recover` and `member replace` repair a cluster.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use cairn_tests::cluster::leader;
use cairn_tests::process::ChildGuard;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use rustix::process::Signal;

use crate::moving::support::{
    Content, Running, cairnctl, etcdctl, fill, into, refused, revision, run, write,
};

async fn three() -> Vec<Server> {
    let mut members: Vec<Server> = (0..3).map(|_| Server::idle(Program::cairn())).collect();
    Server::found_cluster(&mut members).await;
    fill(&members[0], 500).await;
    members
}

#[tokio::test]
async fn recover_takes_the_newest_log_and_says_what_may_be_lost() {
    let Some(_) = tools::etcd() else { return };
    let mut old = three().await;
    let [behind, newest, rotten] = [0, 1, 2].map(|n| old[n].data_dir().display().to_string());
    old[0].stop().await;
    let client = old[1].client().await;
    let before = revision(&client).await;
    write(&client, 0..300, 7, 0).await;
    let content = Content::of(&old[1]);
    refused(&format!("recover {behind} {newest}"), 1, "stop it first");
    old[2].stop().await;
    old[1].kill();
    old[2].rot_store();

    // The older store and the damaged member's WAL together have every write.
    let printed = cairnctl(&format!("recover {behind} {rotten}"));
    assert!(
        printed.contains("nothing: every acknowledged write") && printed.contains("repaired"),
        "{printed}"
    );
    let wal = old[2].data_dir().join("member/wal");
    std::fs::remove_dir_all(&wal).expect("the test owns it");
    std::fs::create_dir(&wal).expect("the test owns it");
    let printed = cairnctl(&format!("recover {behind} {rotten}"));
    assert!(printed.contains(&format!("writes after revision {before}")) && printed.contains("damaged"));
    let mut new = [Server::idle(Program::cairn()), Server::idle(Program::cairn())];
    let cluster = format!(
        "--initial-cluster-token=t --initial-cluster=m0={},m1={}",
        new[0].peer_url(),
        new[1].peer_url()
    );
    for (n, member) in new.iter().enumerate() {
        let printed = cairnctl(&format!("recover {behind} {newest} {} --name=m{n} {cluster}", into(member)));
        assert!(printed.contains("nothing: every acknowledged write"));
    }
    refused(&format!("recover {behind} {}", new[0].data_dir().display()), 1, "members of one cluster");
    Server::found_cluster(&mut new).await;
    new.iter().for_each(|member| content.is_served_by(member));
    etcdctl(&new[0], "put again 1");
}

/// Replaces a member. The command is killed once it has added the learner, and started again.
fn replace(through: &Server, old: usize, name: &str) -> Server {
    let mut new = Server::idle(Program::cairn());
    let line =
        format!("--endpoints={} member replace m{old} {name} --peer-urls={}", through.url(), new.peer_url());
    Running::start(&line).says("as a learner");
    let running = Running::start(&line);
    new.give(running.says("start it").split(' ').filter(|word| word.starts_with("--")).map(str::to_owned));
    new.begin();
    running.says(&format!("done: {name} is one of 3 members"));
    running.succeeds();
    new
}

#[tokio::test]
async fn a_dead_member_and_a_leader_are_replaced_across_interruptions() {
    let Some(_) = tools::etcd() else { return };
    let mut members = three().await;
    let content = Content::of(&members[0]);
    let leader = leader(&members).await;
    let dead = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    members[dead].kill();
    let unused = Server::idle(Program::cairn()).peer_url();
    let taken = members[third].peer_url();
    for (arguments, words) in [
        (format!("m{leader} x --peer-urls={unused}"), format!("start or replace m{dead} first")),
        (format!("m{dead} x --peer-urls={taken}"), format!("m{third} has these peer URLs")),
        (format!("m{dead} m{third} --peer-urls={unused}"), "another name".into()),
        (format!("m{dead} m{third} --peer-urls={taken}"), "would shrink the cluster".into()),
        (format!("m{leader} m{third} --peer-urls={taken}"), "would shrink the cluster".into()),
        (format!("typo x --peer-urls={unused}"), "no member typo".into()),
    ] {
        refused(&format!("--endpoints={} member replace {arguments}", members[leader].url()), 1, &words);
    }
    let new = [replace(&members[leader], dead, "n1"), replace(&members[leader], leader, "n2")];
    members[leader].ended().await;
    new.iter().for_each(|member| content.is_served_by(member));
    assert_eq!(etcdctl(&members[third], "member list").matches(", false").count(), 3, "all three vote");
}

/// Sends a signal to `cairnctl` once it has printed these words. Returns its status and its last line of errors.
fn interrupted(line: &str, words: &str, signal: Signal) -> (Option<i32>, String) {
    let mut command = Command::new(tools::cairnctl());
    let mut child =
        ChildGuard::spawn(command.args(line.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped()));
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let printed = lines.any(|line| line.contains(words));
    child.signal(signal);
    let output = child.wait_with_output();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(printed, "{line} did not say {words:?}: {errors}");
    (output.status.code(), errors.lines().last().unwrap_or_default().to_owned())
}

#[tokio::test]
async fn a_frozen_first_endpoint_is_replaced_after_a_kill_and_a_mistyped_url() {
    let Some(_) = tools::etcd() else { return };
    let members = three().await;
    let content = Content::of(&members[0]);
    let leader = leader(&members).await;
    let frozen = (leader + 1) % 3;
    members[frozen].signal(Signal::STOP);
    let at = format!("--command-timeout=1s --endpoints={},{}", members[frozen].url(), members[leader].url());
    let mut new = Server::idle(Program::cairn());
    let wrong = Server::idle(Program::cairn());
    let [line, mistyped] = [&new, &wrong]
        .map(|member| format!("{at} member replace m{frozen} n --peer-urls={}", member.peer_url()));
    interrupted(&mistyped, "removed", Signal::KILL);
    let last = format!("m{frozen} is removed, n is a learner: run the same command again");
    assert_eq!(interrupted(&mistyped, "start it", Signal::TERM), (Some(143), last));

    let at = format!("--endpoints={}", members[leader].url());
    refused(&format!("{at} member replace m{leader} n --peer-urls={}", wrong.peer_url()), 1, "name that one");
    let (_, printed) = run(&tools::cairnctl(), &line);
    let advice = printed.lines().last().and_then(|line| line.split('`').nth(1)).expect("a command");
    cairnctl(&advice.replace("cairnctl", &at));
    let running = Running::start(&format!("{line} --client-urls={}", new.url()));
    let flags = running.says("start it") + " " + &running.says("--listen-client-urls");
    new.give(flags.split(' ').filter(|word| word.starts_with("--")).map(str::to_owned));
    new.begin();
    running.says("done: n is one of 3 members");
    running.succeeds();
    assert!(cairnctl(&line).contains("nothing to do"));
    content.is_served_by(&new);
    assert!(cairnctl(&format!("{at} move-leader n")).contains("Leadership transferred"));
}

#[tokio::test]
async fn a_replacement_that_is_killed_after_the_promotion_is_finished_by_the_same_command() {
    let old = Server::start(Program::cairn()).await;
    let mut new = Server::idle(Program::cairn());
    let line = format!(
        "--endpoints={},{} member replace test n --peer-urls={}",
        old.url(),
        new.url(),
        new.peer_url()
    );
    let running = Running::start(&line);
    new.give(running.says("start it").split(' ').filter(|word| word.starts_with("--")).map(str::to_owned));
    new.begin();
    // The cluster refuses the removal until its voters have been connected for five seconds.
    running.says("has caught up, and votes");
    drop(running);
    assert!(cairnctl(&line).contains("done: n is one of 1 members"));
    assert!(cairnctl(&format!("--endpoints={} lease list", new.url())).contains("found 0 leases"));
}
