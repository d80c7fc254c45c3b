// SPDX-License-Identifier: Apache-2.0
//! `backup` and `restore`: the whole store comes back with its WAL, or nothing is made.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use expect_test::expect_file;

use crate::world::{World, engine, flip, json, leaves, masked, state_of};

/// Lines whose numbers depend on where pages lie.
const LAYOUT: &[&str] = &["backup ", "checkpoint"];

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory");
    let name = |entry: fs::DirEntry| entry.file_name().into_string().expect("a name");
    let mut names: Vec<String> = entries.map(|entry| name(entry.expect("an entry"))).collect();
    names.sort();
    names
}

/// Returns the entries of a WAL, without their places in it.
fn entries(dir: &Path, store: &str) -> Vec<(u64, u64, String)> {
    let records = json(&engine(dir, &["wal", "dump", "--json", "--data", store]).with(0));
    let entries = records.iter().filter(|record| record["record"] == "entry");
    let field = |record: &serde_json::Value, name: &str| record[name].as_u64().expect("a number");
    entries
        .map(|record| (field(record, "index"), field(record, "term"), record["data"].to_string()))
        .collect()
}

#[test]
fn a_backup_comes_back_with_its_log() {
    let temp = World::sample().stop();
    let dir = temp.path();
    let before = state_of(&dir.join("store"));
    let text = engine(dir, &["backup", "store", "one.backup"]).with(0)
        + "\n"
        + &engine(dir, &["restore", "one.backup", "copy"]).with(0);
    expect_file!["../data/backup.txt"].assert_eq(&masked(&text, LAYOUT));
    assert_eq!(state_of(&dir.join("store")), before, "nothing of the store was changed");
    assert_eq!(names(dir), ["copy", "one.backup", "store"]);
    for made in ["copy", "copy/member", "copy/member/wal"] {
        let mode = fs::metadata(dir.join(made)).expect("it is there").permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{made}");
    }
    assert_eq!(names(&dir.join("copy/member")), ["CAIRN", "LOCK", "engine.db", "peers", "wal"]);

    let check = engine(dir, &["check", "--deep", "copy"]).with(0);
    assert!(check.contains("2, index 1047 to 1048; 2 not in the checkpoint yet"), "{check}");
    for listing in [&["dump", "--values"][..], &["dump", "--changes", "--values"]] {
        let of = |store: &str| engine(dir, &[listing, &[store]].concat()).with(0);
        assert_eq!(of("copy"), of("store"), "{listing:?}");
    }
    let original = entries(dir, "store");
    assert!(original.ends_with(&entries(dir, "copy")) && entries(dir, "copy").len() == 2);
    let [info, copy] = ["store", "copy"].map(|store| {
        let info = engine(dir, &["info", "--json", store]).with(0);
        json(&info).remove(0)
    });
    for field in ["member_id", "last_index", "term", "vote", "commit"] {
        assert_eq!(info["log"][field], copy["log"][field], "{field}");
    }
    assert_ne!(info["install"], copy["install"]);
}

#[test]
fn json_has_the_same_figures_from_both() {
    let temp = World::sample().stop();
    let backup = json(&engine(temp.path(), &["backup", "--json", "store", "b"]).with(0));
    let restore = json(&engine(temp.path(), &["restore", "--json", "b", "copy"]).with(0));
    assert_eq!(backup, restore);
    assert_eq!((&backup[0]["entries"], &backup[0]["last_index"]), (&2.into(), &1048.into()));
    assert_eq!(backup[0]["file_bytes"], fs::metadata(temp.path().join("b")).expect("is there").len());
}

/// rule: EX-5
#[test]
fn revisions_are_passed_over_by_one_more_entry() {
    let temp = World::sample().stop();
    let dir = temp.path();
    engine(dir, &["backup", "store", "b"]).with(0);
    for (flags, missing) in
        [(&["--mark-compacted"][..], "--bump-revision"), (&["--bump-revision", "0", "--mark-compacted"], "0")]
    {
        let ran = engine(dir, &[&["restore", "b", "copy"], flags].concat());
        assert!(ran.code == 64 && ran.err.contains(missing), "{flags:?}: {} {}", ran.code, ran.err);
        assert_eq!(names(dir), ["b", "store"]);
    }
    let bump = ["restore", "--json", "b", "copy", "--bump-revision", "9"];
    let restored = json(&engine(dir, &bump).with(0));
    assert_eq!((&restored[0]["entries"], &restored[0]["bump_revision"]), (&2.into(), &9.into()));
    let copied = entries(dir, "copy");
    assert_eq!(copied[..2], entries(dir, "store")[entries(dir, "store").len() - 2..]);
    assert_eq!((copied.len(), copied[2].0), (3, 1049));
}

#[test]
fn a_store_without_a_checkpoint_is_all_in_the_log() {
    let mut world = World::new();
    world.put("a", b"b", 0);
    let temp = world.stop();
    let out = engine(temp.path(), &["backup", "store", "b"]).with(0);
    assert!(out.contains("1 entry after the checkpoint, to index 1"), "{out}");
    engine(temp.path(), &["restore", "b", "copy"]).with(0);
    let verified = engine(temp.path(), &["wal", "verify", "copy"]).with(0);
    assert!(verified.contains("1, index 1 to 1; 1 not in the checkpoint yet"), "{verified}");
}

#[test]
fn a_damaged_store_is_not_backed_up_and_a_damaged_backup_is_not_restored() {
    let temp = World::sample().stop();
    let dir = temp.path();
    engine(dir, &["backup", "store", "b"]).with(0);
    let bytes = fs::metadata(dir.join("b")).expect("is there").len();
    for at in [100, 4200, bytes / 2, bytes - 100] {
        flip(&dir.join("b"), at);
        let ran = engine(dir, &["restore", "b", "copy"]);
        assert_eq!((ran.code, ran.out.as_str()), (1, ""), "{at}");
        assert!(ran.err.starts_with("engine: b is damaged"), "{at}: {}", ran.err);
        assert_eq!(names(dir), ["b", "store"], "{at}");
        flip(&dir.join("b"), at);
    }
    let page = leaves(dir, &cairn_mvcc::SCHEMA[0])[1];
    flip(&dir.join("store/member/engine.db"), page * 4096 + 300);
    let ran = engine(dir, &["backup", "store", "other"]);
    assert_eq!((ran.code, ran.out.as_str()), (1, ""));
    assert!(ran.err.contains(&format!("page {page}, tree 1: checksum of a header page")), "{}", ran.err);
    assert_eq!(names(dir), ["b", "store"]);
}

#[test]
fn nothing_that_is_there_is_written_over() {
    let temp = World::sample().stop();
    let dir = temp.path();
    engine(dir, &["backup", "store", "b"]).with(0);
    let before = state_of(dir);
    for (args, why) in [
        (&["backup", "store", "b"][..], "b already exists: name a new file"),
        (&["restore", "b", "store"], "store has a member already: name a directory that has none"),
        (&["restore", "c", "copy"], "c is no file"),
        (&["restore", "store/member/engine.db", "copy"], "but Cairn's engine.db"),
        (&["backup", "b", "c"], "b is a file: name the directory that it is in"),
        (&["dump", "store/member/engine.db"], "engine.db is a file and no backup"),
    ] {
        let ran = engine(dir, args);
        assert_eq!(ran.code, 2, "{args:?}");
        assert!(ran.err.contains(why), "{args:?}: {}", ran.err);
        assert_eq!(state_of(dir), before, "{args:?}");
    }
    fs::create_dir_all(dir.join("cut/member.partial")).expect("makes");
    fs::write(dir.join("cut/member.partial/engine.db"), "half").expect("writes");
    for unfinished in ["cut", "cut/member.partial"] {
        let ran = engine(dir, &["check", unfinished]);
        assert!(ran.code == 2 && ran.err.contains("is unfinished"), "{}", ran.err);
    }
    engine(dir, &["restore", "b", "cut"]).with(0);
    assert_eq!(names(&dir.join("cut")), ["member"]);
    fs::create_dir(dir.join("empty")).expect("makes");
    engine(dir, &["restore", "b", "empty"]).with(0);
}

#[test]
fn the_half_file_of_a_killed_command_is_refused_and_then_replaced() {
    let temp = World::sample().stop();
    let dir = temp.path();
    for (command, reader) in [("backup", "restore"), ("export", "import")] {
        let (whole, half) = (dir.join(command), format!("{command}.tmp"));
        engine(dir, &[command, "store", command]).with(0);
        let bytes = fs::read(&whole).expect("reads");
        fs::remove_file(&whole).expect("removes");
        let refusal = || engine(dir, &[command, "store", command]).err;
        fs::write(dir.join(&half), "somebody's notes").expect("writes");
        assert!(refusal().contains("is in the way"), "{command}");
        fs::remove_file(dir.join(&half)).expect("removes");
        std::os::unix::fs::symlink("elsewhere", dir.join(&half)).expect("links");
        assert!(refusal().contains("is in the way") && !dir.join("elsewhere").exists(), "{command}");
        fs::remove_file(dir.join(&half)).expect("removes");

        fs::write(dir.join(&half), &bytes[..bytes.len() - 2]).expect("writes");
        engine(dir, &[reader, &half, "made"]).with(1);
        let running = fs::File::open(dir.join(&half)).expect("opens");
        running.lock().expect("locks");
        assert!(refusal().contains("another command is writing"), "{command}");
        running.unlock().expect("unlocks");
        engine(dir, &[command, "store", command]).with(0);
        assert!(fs::read(&whole).expect("reads") == bytes && !dir.join(&half).exists(), "{command}");
    }
}
