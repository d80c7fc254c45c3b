// SPDX-License-Identifier: Apache-2.0
//! `cairnctl defrag --erase`, and the renewal of dictionaries without it.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use cairn_tests::request::put;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use rustix::process::{Pid, Signal, kill_process};

use super::{attempt, compact, delete_folder, files_below, offsets_of, put_all, three};
use crate::compression::{
    assert_equal_hashes, assert_objects, cairnctl, checkpoint, object, run, text, wait_until,
};

/// All secrets have it, so the dictionary has it too.
const PASSWORD: &str = "correct-horse-battery-staple-7f3a91";
const OBJECTS: u64 = 600;

async fn write_and_delete_secrets(members: &[Server]) {
    let client = members[0].client().await;
    let secret = |number| format!(r#"{{"password":"{PASSWORD}","owner":"{}"}}"#, &object(number)[..300]);
    let pairs = |n| [put(format!("/pods/{n:06}"), object(n)), put(format!("/secrets/{n}"), secret(n))];
    put_all(&client, (0..OBJECTS).flat_map(pairs)).await;
    for member in members {
        checkpoint(member).await;
    }
    client.clone().kv.delete_range(delete_folder("secrets")).await.expect("deletes");
}

fn has_password(path: &Path) -> bool {
    files_below(path).iter().any(|file| !offsets_of(PASSWORD, file).is_empty())
}

fn backup_has_password(member: &Server) -> bool {
    let dir = tempfile::tempdir().expect("a directory");
    run(&tools::engine(), &["backup", text(&member.data_dir()), text(&dir.path().join("backup"))]);
    has_password(dir.path())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_succeeds_only_once_no_file_of_any_member_has_the_value() {
    let members = three().await;
    write_and_delete_secrets(&members).await;
    let erase = |flag, code, says: &str| {
        let (found, out, errors) =
            attempt(&tools::cairnctl(), &["--endpoints", &members[0].url(), "defrag", "--erase", flag]);
        assert!(found == code && format!("{out}{errors}").contains(says), "{found}: {out}{errors}");
    };
    erase("--cluster", 1, "the history still has deleted or replaced values");
    compact(&members[1].client().await).await;
    erase("--cluster=false", 1, "Not erased: member ");
    assert!(!has_password(&members[0].data_dir()) && has_password(&members[1].data_dir()));

    let dir = members[2].data_dir();
    fs::create_dir_all(dir.join("new/member")).expect("the test owns the directory");
    let damaged = "member/engine.db.damaged";
    for (copy, named) in [(damaged, damaged), ("new/member/engine.db", "new"), ("member.tar", "member.tar")] {
        fs::write(dir.join(copy), PASSWORD).expect("the test owns the directory");
        erase("--cluster", 1, text(&dir.join(named)));
        fs::remove_file(dir.join(copy)).expect("an erasure deletes no copy");
    }
    erase("--cluster", 0, "are erased");
    for member in &members {
        assert!(!has_password(&member.data_dir()) && !backup_has_password(member));
        assert_objects(member, OBJECTS).await;
    }
    assert_equal_hashes(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_fails_while_the_history_has_an_old_value_up_to_the_named_revision() {
    let member = Server::start(Program::cairn()).await;
    let ctl = |line: &str, code, says: &str| {
        let url = member.url();
        let words = Vec::from_iter(["--endpoints", &url].into_iter().chain(line.split(' ')));
        let (found, out, errors) = attempt(&tools::cairnctl(), &words);
        assert!(found == code && format!("{out}{errors}").contains(says), "{line}: {found}: {out}{errors}");
    };
    for line in ["put other 1", "compact 2", &format!("put secret {PASSWORD}"), "del secret"] {
        ctl(line, 0, "");
    }
    ctl("defrag --erase", 1, "cairnctl compact 4");
    ctl("defrag --erase --through=4", 1, "the first from revision 4");
    ctl("defrag --erase --through=5", 1, "up to the current one, 4");

    ctl("compact 4", 0, "");
    ctl("put new 1", 0, "");
    ctl("defrag --erase", 0, "up to revision 5 are erased");
    assert!(!has_password(&member.data_dir()));

    ctl("put other 2", 0, "");
    ctl("defrag --erase", 1, "the first from revision 6");
    ctl("defrag --erase --through=4", 0, "up to revision 4 are erased");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dictionary_is_replaced_after_thirty_days() {
    let mut member = Server::start(Program::cairn()).await;
    write_and_delete_secrets(std::slice::from_ref(&member)).await;
    compact(&member.client().await).await;
    checkpoint(&member).await;
    member.stop().await;
    assert!(backup_has_password(&member), "the dictionary has it");
    let renewed =
        File::open(member.data_dir().join("member/dictionaries.renewed")).expect("the member made it");
    renewed.set_modified(SystemTime::now() - Duration::from_hours(30 * 24)).expect("the test owns it");
    member.restart().await;
    wait_until("the renewal", || member.log().contains("replaced the dictionaries")).await;
    assert!(!backup_has_password(&member));
    assert_objects(&member, OBJECTS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_is_refused_if_its_new_dictionaries_could_exceed_the_quota() {
    let mut member = Server::start(Program::cairn()).await;
    write_and_delete_secrets(std::slice::from_ref(&member)).await;
    compact(&member.client().await).await;
    member.stop().await;
    member.give(["--quota-backend-bytes=300000".to_owned()]);
    member.restart().await;
    let (code, _, errors) = attempt(&tools::cairnctl(), &["--endpoints", &member.url(), "defrag", "--erase"]);
    assert!(code == 1 && errors.contains("quota"), "{code}: {errors}");
    assert_objects(&member, OBJECTS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_dump_of_a_snapshot_leaves_no_copy_of_its_values() {
    let member = Server::start(Program::cairn()).await;
    write_and_delete_secrets(std::slice::from_ref(&member)).await;
    let [saved, scratch] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let snapshot = saved.path().join("saved.db");
    cairnctl(&member, &["snapshot", "save", text(&snapshot)]);
    let mut dump = Command::new(tools::engine());
    dump.args(["dump", "--values", "--json", text(&snapshot)]).env("TMPDIR", scratch.path());
    let mut dump = dump.stdout(Stdio::piped()).spawn().expect("it starts");
    // The rest of its output does not fit the pipe, so it waits there.
    let mut output = dump.stdout.take().expect("it is piped");
    output.read_exact(&mut [0]).expect("it has unpacked the snapshot");
    assert!(!files_below(scratch.path()).is_empty());
    kill_process(Pid::from_child(&dump), Signal::TERM).expect("it runs");
    assert_eq!(dump.wait().expect("it ends").code(), Some(143));
    assert_eq!(fs::read_dir(scratch.path()).expect("it is there").count(), 0);
}
