// SPDX-License-Identifier: Apache-2.0
//! `recover` and `member replace` repair a cluster.

use cairn_tests::cluster::leader;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;

use crate::support::{Content, Running, cairnctl, etcdctl, fill, into, refused, revision, write};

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

    let said = cairnctl(&format!("recover {behind} {rotten}"));
    assert!(said.contains(&format!("writes after revision {before}")) && said.contains("damaged"));
    let mut new = [Server::idle(Program::cairn()), Server::idle(Program::cairn())];
    let cluster = format!("--initial-cluster=m0={},m1={}", new[0].peer_url(), new[1].peer_url());
    for (n, member) in new.iter().enumerate() {
        let said = cairnctl(&format!("recover {behind} {newest} {} --name=m{n} {cluster}", into(member)));
        assert!(said.contains("nothing: every acknowledged write"));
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
    let (content, leader) = (Content::of(&members[0]), leader(&members).await);
    let (dead, third) = ((leader + 1) % 3, (leader + 2) % 3);
    members[dead].kill();
    let (unused, taken) = (Server::idle(Program::cairn()).peer_url(), members[third].peer_url());
    for (arguments, words) in [
        (format!("m{leader} x --peer-urls={unused}"), format!("start or replace m{dead} first")),
        (format!("m{dead} x --peer-urls={taken}"), format!("m{third} has these peer URLs")),
        (format!("m{dead} m{third} --peer-urls={unused}"), "another name".into()),
        (format!("typo x --peer-urls={unused}"), "no member typo".into()),
    ] {
        refused(&format!("--endpoints={} member replace {arguments}", members[leader].url()), 1, &words);
    }
    let new = [replace(&members[leader], dead, "n1"), replace(&members[leader], leader, "n2")];
    members[leader].ended().await;
    new.iter().for_each(|member| content.is_served_by(member));
    assert_eq!(etcdctl(&members[third], "member list").matches(", false").count(), 3, "all three vote");
}
