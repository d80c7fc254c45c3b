// SPDX-License-Identifier: Apache-2.0
//! All of a point that is not a key, and what the cluster and the target remember of a backup.
//!
//! Owns      changes of users between two requests of a backup, and while none runs.
//! Holds     a point has the users of its revision, or `list` says that it may not, and `restore` refuses.
//! Never     needs S3.

use std::fs;
use std::process::Command;

use cairn_tests::clock::WallClock;
use cairn_tests::server::{Program, Server};
use rustix::process::Signal;
use serde_json::json;

use super::{Cairnctl, files, new_age_key, read, until};

async fn users_at(tool: &Cairnctl, revision: i64) -> (String, bool) {
    let (restored, report) = tool.restore("b", &format!("--to={revision}")).await;
    (Cairnctl::new([&restored]).ok("user list").await, report["state_in_doubt"] == true)
}

#[tokio::test]
async fn a_point_has_the_users_of_its_revision_or_says_that_it_may_not() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let add_user = async |name: &str| {
        tool.ok(&format!("user add {name} --no-password")).await;
        tool.put("k v").await
    };
    let backup = tool.start_backup("b", "").await;
    // All three come between two requests of the backup.
    backup.process.signal(Signal::STOP);
    let followed = [add_user("a").await, add_user("b").await, add_user("c").await];
    backup.process.signal(Signal::CONT);
    backup.stop();
    let missed = [add_user("d").await, add_user("e").await];
    let _backup = tool.start_backup("b", "").await;

    // A revision lasts until the next write, so its point has the user that came just after it too.
    assert_eq!(users_at(&tool, followed[0]).await, ("a\nb\n".to_owned(), false));
    assert_eq!(users_at(&tool, missed[0]).await, ("a\nb\nc\n".to_owned(), true));
    assert_eq!(users_at(&tool, missed[1]).await, ("a\nb\nc\nd\ne\n".to_owned(), false));
    let in_doubt = json!([{"from_revision": missed[0], "to_revision": missed[0]}]);
    assert_eq!(tool.json("backup list b").await["lines"][0]["state_in_doubt"], in_doubt);
    assert!(tool.ok("backup list b").await.contains(&format!("may be older:\n  {0} to {0}\n", missed[0])));
    for made in ["--data-dir=new", "--snapshot=new"] {
        let line = format!("restore b --to={} {made} --accept-loss=newer-users", missed[0]);
        tool.run(&line).await.fails(1, &["does not know on which side", "--accept-loss saved-late"]);
        assert!(!tool.path("new").exists());
    }
}

#[tokio::test]
async fn verify_compares_the_users_too() {
    let mut member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    tool.put("k v").await;
    tool.start_backup("b", "").await.stop();
    tool.ok("role add later").await;
    let verified = tool.run("backup verify b").await;
    assert!(verified.code == 8 && verified.err.contains("the backup is behind"), "{verified:?}");
    let verified = tool.run("backup verify b --to=2").await;
    assert!(
        verified.code == 0 && verified.err.contains("users, roles and limits were not compared"),
        "{verified:?}"
    );

    // The member goes on from an older disk, with the same keys and another role.
    member.stop().await;
    let copied = Command::new("cp").arg("-a").args([member.data_dir(), tool.path("older")]).status();
    assert!(copied.expect("cp runs").success());
    member.restart().await;
    for number in 0..5 {
        tool.ok(&format!("role add saved-{number}")).await;
    }
    let backup = tool.spawn("backup b --continuous", "second.log");
    backup.wait_for("continuing the base").await;
    backup.stop();
    assert_eq!(tool.json("backup verify b").await["changed_since"], json!([]));
    member.kill();
    fs::remove_dir_all(member.data_dir()).expect("it is ours");
    fs::rename(tool.path("older"), member.data_dir()).expect("it is ours");
    member.restart().await;
    let verified = tool.run("backup verify b").await;
    assert!(
        verified.code == 7 && verified.out.contains("its users, roles and limits are not all as"),
        "{verified:?}"
    );
}

#[tokio::test]
async fn other_recipients_begin_a_base_and_the_clear_needs_a_flag() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    for name in ["lost", "new"] {
        tool.put(&format!("k {name}")).await;
        let flag = format!("--recipient={}", new_age_key(&tool.path(name)));
        let backup = tool.spawn(&format!("backup b --continuous {flag}"), &format!("{name}.log"));
        backup.wait_for("saved a base").await;
        backup.stop();
        tool.ok(&format!("backup verify b --identity-file={name}")).await;
    }
    let objects = files(&tool.path("b"));
    tool.run("backup b --continuous").await.fails(128, &["is encrypted: give --recipient, or --unencrypted"]);
    let successor = Server::start(Program::cairn()).await;
    let in_a_new_line = format!("backup {} --continuous", tool.path("b").display());
    Cairnctl::new([&successor]).run(&in_a_new_line).await.fails(128, &["is encrypted"]);
    assert_eq!(files(&tool.path("b")), objects);
    tool.spawn("backup b --continuous --unencrypted", "clear.log").wait_for("saved a base").await;
    tool.ok("backup verify b").await;
}

#[tokio::test]
async fn the_cluster_remembers_its_backup_through_a_restart_until_it_is_told_to_forget() {
    let Some(clock) = WallClock::new(0) else { return };
    let mut member = Server::idle(Program::cairn());
    member.set_clock(&clock);
    member.restart().await;
    let tool = Cairnctl::new([&member]);
    tool.start_backup("b", "").await.stop();
    member.kill();
    member.restart().await;
    clock.set(7 * 86_400);
    let warned = tool.run("status").await;
    assert!(warned.code == 8 && warned.out.contains("backup has not called"), "{warned:?}");
    tool.ok("backup --forget").await;
    member.kill();
    member.restart().await;
    assert!(!tool.run("status").await.out.contains("backup"));
}

#[tokio::test]
async fn a_running_backup_hides_no_stopped_one_after_a_restart_of_the_member() {
    let Some(clock) = WallClock::new(0) else { return };
    let mut member = Server::idle(Program::cairn());
    member.set_clock(&clock);
    member.restart().await;
    let tool = Cairnctl::new([&member]);
    tool.start_backup("stopped", "").await.stop();
    member.kill();
    member.restart().await;
    clock.set(3600);
    let _running = tool.start_backup("running", "").await;
    let warned = tool.run("doctor").await;
    assert!(warned.code == 8 && warned.out.contains("/stopped has not called"), "{warned:?}");
    tool.ok("backup --forget").await;
    assert!(!tool.run("doctor").await.out.contains("/stopped"));
}

#[tokio::test]
async fn a_backup_mends_a_damaged_object_by_a_new_base() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    for (target, fault) in [("emptied", "is truncated"), ("altered", "is altered")] {
        let backup = tool.start_backup(target, "").await;
        let revision = tool.put("k v").await;
        backup.stop();
        let part =
            files(&tool.path(target)).into_iter().find(|path| path.ends_with("000001.part")).expect("a part");
        let mut bytes = fs::read(&part).expect("an object");
        *bytes.last_mut().expect("it has a checksum") ^= 1;
        fs::write(part, if target == "emptied" { &[][..] } else { &bytes }).expect("it is ours");
        tool.run(&format!("backup verify {target}")).await.fails(7, &[fault]);

        let backup = tool.spawn(&format!("backup {target} --continuous"), &format!("{target}.log"));
        backup.wait_for("saved a base").await;
        assert!(read(&backup.log).contains(fault));
        tool.ok(&format!("backup verify {target} --to={revision}")).await;
        // The points before the new base stay lost.
        tool.run(&format!("backup verify {target}")).await.fails(7, &[fault, "can still be restored"]);
    }
}

#[tokio::test]
async fn verify_covers_the_timelines_of_earlier_clusters() {
    let earlier = Server::start(Program::cairn()).await;
    let earlier_tool = Cairnctl::new([&earlier]);
    let target = earlier_tool.path("shared");
    let verify = format!("backup verify {}", target.display());
    earlier_tool.start_backup("shared", "").await.stop();
    let part = files(&target).into_iter().find(|path| path.ends_with("000001.part")).expect("a part");

    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    tool.start_backup(&target.display().to_string(), "").await.stop();
    assert!(tool.ok(&verify).await.contains("as in the cluster"));

    let mut bytes = fs::read(&part).expect("an object");
    *bytes.last_mut().expect("it has a checksum") ^= 1;
    fs::write(part, bytes).expect("it is ours");
    tool.run(&verify).await.fails(7, &["is altered"]);
}

#[tokio::test]
async fn a_file_of_metrics_that_cannot_be_written_ends_no_backup() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    fs::create_dir(tool.path("metrics")).expect("it is ours");
    let backup = tool.start_backup("b", "--metrics-file=metrics/backup").await;
    fs::rename(tool.path("metrics"), tool.path("away")).expect("it is ours");
    backup.wait_for("failed to write the metrics").await;
    fs::create_dir(tool.path("metrics")).expect("it is ours");
    let line = format!("point_revision {}\n", tool.put("k v").await);
    until(async || read(&tool.path("metrics/backup")).contains(&line).then_some(()), || read(&backup.log))
        .await;
}
