// SPDX-License-Identifier: Apache-2.0
//! `info` and `check` of an intact store, as text and as JSON.

use cairn_proto::membershippb::Member;
use cairn_takeover::DataDirs;
use cairn_takeover::agreement::{LogSummary, Origin};
use expect_test::expect_file;

use crate::world::{World, engine, json, masked, state_of};

/// Lines whose numbers depend on where pages lie, and on the file system.
const LAYOUT: &[&str] = &["size", "space ", "sound"];

#[test]
fn info_says_what_a_store_is() {
    let temp = World::sample().stop();
    let out = engine(temp.path(), &["info", "store"]).with(0);
    expect_file!["../data/info.txt"].assert_eq(&masked(&out, LAYOUT));
    assert_eq!(engine(temp.path(), &["info", "store/member"]).with(0), out, "the member's directory will do");
}

#[test]
fn check_goes_through_a_sound_store() {
    let temp = World::sample().stop();
    let out = engine(temp.path(), &["check", "store"]).with(0);
    expect_file!["../data/check.txt"].assert_eq(&masked(&out, LAYOUT));
    let out = engine(temp.path(), &["check", "--deep", "store"]).with(0);
    expect_file!["../data/check-deep.txt"].assert_eq(&masked(&out, LAYOUT));
}

#[test]
fn json_is_one_object_with_the_same_figures() {
    let temp = World::sample().stop();
    let info = &json(&engine(temp.path(), &["info", "--json", "store"]).with(0))[0];
    assert_eq!(info["checkpoint"]["revision"], 1046);
    assert_eq!(info["log"]["not_in_checkpoint"], 2);
    assert_eq!(info["slots"].as_array().map(Vec::len), Some(4));
    let check = &json(&engine(temp.path(), &["--json", "check", "--deep", "store"]).with(0))[0];
    assert_eq!(check["verdict"], "sound");
    assert_eq!(check["content"]["live_keys"], 1004);
    assert_eq!(check["pages"], info["space"]["used_pages"]);
}

#[test]
fn an_empty_store_is_sound_too() {
    let world = World::new();
    let temp = world.stop();
    let out = engine(temp.path(), &["check", "--deep", "store"]).with(0);
    expect_file!["../data/check-empty.txt"].assert_eq(&masked(&out, LAYOUT));
    assert!(engine(temp.path(), &["info", "store"]).with(0).contains("none, after index 0"));
}

#[test]
fn a_store_is_sound_only_with_its_log_which_may_be_elsewhere() {
    let temp = World::sample().stop();
    std::fs::rename(temp.path().join("store/member/wal"), temp.path().join("log")).expect("moves");
    let ran = engine(temp.path(), &["check", "store"]);
    assert!(ran.code == 2 && ran.err.contains("say where it is with --wal-dir"), "{}", ran.err);
    assert!(ran.out.contains("incomplete: checkpoint"), "{}", ran.out);
    assert_eq!(json(&engine(temp.path(), &["check", "--json", "store"]).out)[0]["verdict"], "incomplete");
    let out = engine(temp.path(), &["check", "store", "--wal-dir", "log"]).with(0);
    assert!(out.contains("2 not in the checkpoint yet"), "{out}");
}

#[test]
fn looking_changes_nothing_not_even_a_time() {
    let temp = World::sample().stop();
    let before = state_of(temp.path());
    for command in [&["info"][..], &["check"], &["check", "--deep"]] {
        for json in [&[][..], &["--json"]] {
            engine(temp.path(), &[command, json, &["store"]].concat()).with(0);
            assert_eq!(state_of(temp.path()), before, "{command:?}");
        }
    }
}

#[test]
fn the_empty_store_of_an_unfinished_takeover_is_not_taken_for_a_members_data() {
    let temp = tempfile::tempdir().expect("a directory");
    let dirs = DataDirs { data: temp.path().join("witness"), wal: None, options: Default::default() };
    let member = dirs.data.join("member");
    std::fs::create_dir_all(&member).expect("ours");
    let members = vec![Member { id: 1, ..Member::default() }];
    let source = LogSummary { member_id: 1, cluster_id: 7, last_index: 9, members, ..LogSummary::default() };
    dirs.install(1, &Origin { source, term: 2 }, None, 0).expect("a witness");
    let assert_refused = |words: &[&str]| {
        let ran = engine(temp.path(), words);
        assert!(ran.code == 2 && ran.err.contains("takeover"), "{words:?}: {}", ran.err);
    };
    let salvage = ["surgery", "salvage", "witness", "new", "--i-accept-data-loss"];
    for words in [&["backup", "witness", "file"][..], &["export", "witness"], &salvage] {
        assert_refused(words);
    }
    assert_refused(&["check", "witness"]);

    // A witness sets this store aside while it fetches that of a peer. `recover` finds its files as `salvage` does.
    std::fs::rename(member.join("engine.db"), member.join("engine.db.damaged")).expect("ours");
    assert_refused(&salvage);
}
