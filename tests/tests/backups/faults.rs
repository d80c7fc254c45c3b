// SPDX-License-Identifier: Apache-2.0
//! A backup whose objects are missing, truncated, altered, foreign or encrypted for another key.
//!
//! Owns      a small backup with one write in each segment, and the damage to copies of it.
//! Holds     a restore that fails leaves no directory, and the point that it offers restores.
//! Never     needs S3: a directory has the same objects.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use cairn_tests::server::{Program, Server};

use super::{Cairnctl, files, fill, new_age_key, until};

/// Backs up the revisions 2 to 6, with a base at 2. Each put has its revision as its value.
async fn backed_up(flags: &str, tool: &Cairnctl) {
    tool.put("k 2").await;
    let _backup = tool.start_backup("sound", &format!("--interval=20ms {flags}")).await;
    for revision in 3..=6 {
        assert_eq!(tool.put(&format!("k {revision}")).await, revision);
        tool.wait_until_saved("sound").await;
    }
}

/// Makes a fresh copy `damaged`, and returns the last of its objects whose path has this text.
fn in_a_copy(tool: &Cairnctl, text: &str) -> PathBuf {
    let copy = Command::new("sh")
        .args(["-c", "rm -rf damaged; cp -r sound damaged"])
        .current_dir(tool.path(""))
        .status();
    assert!(copy.expect("sh runs").success());
    files(&tool.path("damaged"))
        .into_iter()
        .rfind(|path| path.to_string_lossy().contains(text))
        .expect("such an object")
}

async fn restored_values(tool: &Cairnctl, target: &str, flags: &str) -> Vec<String> {
    let (member, _) = tool.restore(target, flags).await;
    Cairnctl::new([&member]).values("k").await
}

#[tokio::test]
async fn a_faulty_segment_is_named_and_the_newest_whole_point_is_offered() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    backed_up("", &tool).await;
    let other = fs::read(in_a_copy(&tool, "changes/0000000000000000006-")).expect("an object");
    for fault in [
        "is missing",
        "is truncated",
        "is altered",
        "is foreign: it was written as",
        "is foreign: it is no object",
    ] {
        let path = in_a_copy(&tool, "changes/0000000000000000005-");
        let mut bytes = fs::read(&path).expect("an object");
        let last_of_payload = bytes.len() - 33;
        match fault {
            "is truncated" => bytes.truncate(last_of_payload),
            "is altered" => bytes[last_of_payload] ^= 1,
            "is foreign: it was written as" => bytes.clone_from(&other),
            _ => bytes = b"<html>Service unavailable</html>".to_vec(),
        }
        if fault == "is missing" { fs::remove_file(&path) } else { fs::write(&path, bytes) }
            .expect("it is ours");
        for line in
            ["restore damaged --data-dir=new", "backup verify damaged", "undo k --to=6 --from=damaged"]
        {
            let refused = tool.run(line).await;
            println!("{}", refused.err);
            refused.fails(
                7,
                &[
                    "changes/0000000000000000005-",
                    fault,
                    "newest whole point before it is revision 4 ",
                    "--to 4",
                ],
            );
        }
        assert!(!tool.path("new").exists());
        assert_eq!(restored_values(&tool, "damaged", "--to=4").await, ["4"]);
    }
    tool.run("restore sound --to=1").await.fails(1, &["the oldest whole point is revision 2 "]);
    tool.run("restore sound --to=7").await.fails(1, &["the newest whole point before it is revision 6 "]);
    fs::write(tool.path("sound/notes.txt"), "mine").expect("it is ours");
    assert!(tool.ok("backup list sound").await.contains("No backup has written 1 object:\n  \"notes.txt\""));
}

#[tokio::test]
async fn verify_finds_damage_that_only_an_earlier_point_has() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    backed_up("", &tool).await;
    let first_part = in_a_copy(&tool, "000001.part");
    let backup = tool.start_backup("damaged", "--interval=20ms --base-every=1s").await;
    let has_new_base = async || {
        tool.put("k later").await;
        (tool.json("backup list damaged").await["lines"][0]["spans"][0]["bases"].as_u64() > Some(1))
            .then_some(())
    };
    until(has_new_base, || "there is no second base".to_owned()).await;
    drop(backup);
    tool.ok("backup verify damaged --offline").await;
    let has_revision_4 = |path: &PathBuf| path.to_string_lossy().contains("changes/0000000000000000004-");
    let segment = files(&tool.path("damaged")).into_iter().find(has_revision_4).expect("a segment");
    fs::rename(&segment, tool.path("segment")).expect("it is ours");
    tool.run("backup verify damaged --offline").await.fails(7, &["revisions 4 to ", "cannot be restored"]);
    fs::rename(tool.path("segment"), segment).expect("it is ours");
    fs::write(&first_part, "<html>Service unavailable</html>").expect("it is ours");
    tool.run("backup verify damaged --offline").await.fails(7, &["000001.part", "can still be restored"]);
}

#[tokio::test]
async fn a_command_with_an_empty_variable_changes_nothing() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    for word in ["list", "verify"] {
        tool.run(&format!("backup {word}")).await.fails(128, &["name a target"]);
        assert!(!tool.path(word).exists());
    }
    tool.run("user add app --interactive=false").await.fails(128, &["standard input is empty"]);
}

#[tokio::test]
async fn an_older_base_takes_the_place_of_a_faulty_one() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    backed_up("", &tool).await;
    let path = in_a_copy(&tool, "000001.part");
    fs::remove_file(&path).expect("it is ours");
    tool.run("restore damaged")
        .await
        .fails(7, &["000001.part is missing", "no point of this line can be read"]);

    // The second base has several parts, and history in the last of them.
    fill(&member, "bulk/", 2000, 10_000).await;
    let newest = tool.put("k compacted").await;
    tool.ok(&format!("compaction {}", newest - 5)).await;
    let backup = tool.spawn("backup sound --continuous --base-every=1ms --interval=3s", "backup.log");
    tool.wait_until_saved("sound").await;
    drop(backup);
    let backup = tool.spawn("backup sound --continuous --base-every=1ms", "second.log");
    backup.wait_for("saved a base").await;
    drop(backup);
    // The compaction may have left a gap before this point.
    let sound = tool.ok(&format!("backup verify sound --to={newest}")).await;
    let end = in_a_copy(&tool, ".end");
    fs::write(end.with_file_name("000002.part"), "").expect("it is ours");
    let verified = tool.run("backup verify damaged").await;
    verified.fails(7, &["000002.part is truncated", "The point was read without it"]);
    assert_eq!(verified.out, sound);
    assert_eq!(restored_values(&tool, "damaged", "").await, ["compacted"]);
}

#[tokio::test]
async fn only_the_right_key_reads_an_encrypted_backup() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let [public, _] = ["right", "wrong"].map(|name| new_age_key(&tool.path(name)));
    backed_up(&format!("--recipient={public}"), &tool).await;
    for flag in ["", "--identity-file=wrong"] {
        let advice = format!(".end is encrypted for {public}: give that key with --identity-file");
        tool.run(&format!("restore sound {flag}")).await.fails(7, &[&advice]);
    }
    assert_eq!(restored_values(&tool, "sound", "--identity-file=right").await, ["6"]);
    let secret = super::read(&tool.path("right")).lines().last().expect("a key").to_owned();
    let refused = tool.run(&format!("backup other --continuous --recipient={secret}")).await;
    assert!(
        refused.code == 128 && !refused.err.contains(&secret) && !tool.path("other").exists(),
        "{refused:?}"
    );
}
