// SPDX-License-Identifier: Apache-2.0
//! Backups can be read like a directory, and can become a new cluster.

use std::fs;
use std::path::Path;

use expect_test::expect_file;
use tempfile::TempDir;

use crate::world::{World, engine, json, masked, state_of};

/// The member and cluster ids that etcd itself gives for the default flags.
const DEFAULT: (&str, &str) = ("8e9e05c52164694d", "cdf818194e3a8c32");
const ETCD_TOKEN: [&str; 2] = ["--initial-cluster-token", "etcd-cluster"];
const THREE: &str = "m1=http://h1:2380,m2=http://h2:2380,m3=http://h3:2380";

/// Makes the sample one of three members, and takes a backup of it.
fn of_a_cluster() -> TempDir {
    let mut world = World::sample();
    [7, 8, 9].into_iter().for_each(|id| world.member(id));
    world.put("late", b"in the log alone", 0);
    let temp = world.stop();
    engine(temp.path(), &["backup", "store", "b"]).with(0);
    temp
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory");
    let mut names: Vec<String> =
        entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("text")).collect();
    names.sort();
    names
}

fn history(dir: &Path, store: &str) -> String {
    engine(dir, &["export", "--history", store]).with(0)
}

#[test]
fn a_backup_is_read_like_a_directory() {
    let temp = of_a_cluster();
    let dir = temp.path();
    let before = state_of(dir);
    for command in [
        &["dump", "--values"][..],
        &["dump", "--changes", "--json"],
        &["dump", "--tree"],
        &["dump", "--at", "300"],
        &["export"],
        &["export", "--history"],
        &["wal", "dump", "--json", "--from", "1047"],
    ] {
        let of = |what: &str| {
            let out = engine(dir, &[command, &[what]].concat()).with(0);
            // The same entries have other places in the log, so only the part after them is compared.
            let lines = out.lines().map(|line| line.split("\"record\"").last().expect("a part").to_owned());
            lines.collect::<Vec<_>>()
        };
        assert_eq!(of("b"), of("store"), "{command:?}");
    }
    assert_eq!(engine(dir, &["get", "--raw", "b", "late"]).with(0), "in the log alone");
    let stats = |what: &str| json(&engine(dir, &["stats", "--json", what]).with(0))[0]["prefixes"].clone();
    assert_eq!(stats("b"), stats("store"));
    let page = json(&engine(dir, &["pages", "--json", "b"]).with(0))[0]["page"].to_string();
    engine(dir, &["page", "b", &page]).with(0);
    engine(dir, &["map", "b"]).with(0);
    engine(dir, &["wal", "verify", "b"]).with(0);
    let text = engine(dir, &["check", "--deep", "b"]).with(0) + "\n" + &engine(dir, &["info", "b"]).with(0);
    expect_file!["../data/backup-look.txt"].assert_eq(&masked(&text, &["size", "space ", "sound"]));
    assert_eq!(state_of(dir), before, "a look changes nothing");
    let ran = engine(dir, &["dump", "b", "--wal-dir", "store/member/wal"]);
    assert!(ran.code == 64 && ran.err.contains("has its log with it"), "{}", ran.err);
}

#[test]
fn what_the_log_has_is_left_out_only_when_that_is_said() {
    let temp = of_a_cluster();
    let dir = temp.path();
    assert_eq!(engine(dir, &["get", "--raw", "store", "late"]).with(0), "in the log alone");
    let ran = engine(dir, &["get", "store", "late", "--without-log"]);
    assert_eq!(
        (ran.code, ran.err.as_str()),
        (0, "engine: there is no key late at revision 1046, that of the newest checkpoint\n")
    );
    fs::rename(dir.join("store/member/wal"), dir.join("log")).expect("moves");
    let ran = engine(dir, &["get", "--raw", "store", "late"]);
    assert!(ran.err.contains("there is no log in store/member/wal: the writes after"), "{}", ran.err);
    let given = engine(dir, &["get", "--raw", "store", "late", "--wal-dir", "log"]);
    assert_eq!((given.code, given.out.as_str(), given.err.as_str()), (0, "in the log alone", ""));
    // If the log cannot be read, that is damage, and the checkpoint can still be read alone.
    let newest = names(&dir.join("log")).pop().expect("a segment");
    crate::world::flip(&dir.join("log").join(newest), 2 * 4096 + 50);
    let ran = engine(dir, &["dump", "store", "--wal-dir", "log"]);
    assert_eq!((ran.code, ran.out.as_str()), (1, ""));
    assert!(ran.err.contains("--without-log shows the newest checkpoint alone"), "{}", ran.err);
    engine(dir, &["dump", "store", "--without-log"]).with(0);
}

/// rule: ID-1, ID-3, UT-3
#[test]
fn each_member_of_a_new_cluster_is_made_of_the_same_backup() {
    let temp = of_a_cluster();
    let dir = temp.path();
    let all = history(dir, "store");
    let mut clusters = Vec::new();
    for name in ["m1", "m2", "m3"] {
        let flags = ["--name", name, "--initial-cluster", THREE, "--initial-cluster-token", "again"];
        let mut restored =
            json(&engine(dir, &[&["restore", "--json", "b", name], &flags[..]].concat()).with(0));
        let mut cluster = restored.remove(0)["new_cluster"].take();
        assert_eq!(cluster["name"], name);
        let peers = fs::read_to_string(dir.join(name).join("member/peers")).expect("a repair needs it");
        let kinds = Vec::from_iter(peers.lines().filter_map(|line| line.split(' ').next()));
        assert_eq!(kinds, ["cluster", "peer", "peer"], "{peers}");
        let own = cluster["member_id"].take();
        let members = cluster["members"].as_array().expect("a list");
        let listed = members.iter().find(|member| member["name"] == name).expect("it is one of them");
        assert_eq!(listed["member_id"], own);
        cluster["name"].take();
        clusters.push(cluster);
        assert_eq!(history(dir, name), all);
        let check = engine(dir, &["check", "--deep", name]).with(0);
        assert!(check.contains(own.as_str().expect("text")), "{check}");
        assert!(check.contains("none, after index 1052; all in the checkpoint"), "{check}");
    }
    assert!(clusters[0] == clusters[1] && clusters[1] == clusters[2], "{clusters:?}");
    assert_eq!(clusters[0]["revision"], 1049);
    let text = engine(
        dir,
        &[&["restore", "b", "shown", "--name", "m2", "--initial-cluster", THREE], &ETCD_TOKEN[..]].concat(),
    )
    .with(0);
    expect_file!["../data/restore-cluster.txt"].assert_eq(&masked(&text, &["backup ", "checkpoint "]));
}

#[test]
fn without_flags_one_of_several_becomes_one_alone_and_one_alone_stays_who_it_was() {
    let temp = of_a_cluster();
    let dir = temp.path();
    let mut cluster_ids = vec![DEFAULT.1.to_owned()];
    for (to, flags) in [("plain", &[][..]), ("again", &[]), ("flags", &ETCD_TOKEN)] {
        let restored = &json(&engine(dir, &[&["restore", "--json", "b", to], flags].concat()).with(0))[0];
        let new = &restored["new_cluster"];
        assert_eq!(new["member_id"] == DEFAULT.0, to == "flags", "only a token gives the same member id");
        let cluster_id = new["cluster_id"].as_str().expect("an id").to_owned();
        assert!(!cluster_ids.contains(&cluster_id), "no two clusters share an id");
        cluster_ids.push(cluster_id);
        assert_eq!(new["members"][0]["peer_urls"][0], "http://localhost:2380");
        assert_eq!(new["members"].as_array().map(Vec::len), Some(1));
    }
    // A new cluster skips revisions too.
    let bump = ["restore", "--json", "b", "bumped", "--bump-revision", "1000", "--mark-compacted"];
    let bumped = &json(&engine(dir, &bump).with(0))[0];
    assert_eq!((&bumped["bump_revision"], &bumped["new_cluster"]["revision"]), (&1000.into(), &2049.into()));
    assert_eq!(bumped["new_cluster"]["compact_revision"], 2049);

    let mut alone = World::new();
    alone.member(7);
    alone.put("a", b"b", 0);
    let temp = alone.stop();
    let dir = temp.path();
    engine(dir, &["backup", "store", "b"]).with(0);
    let restored = &json(&engine(dir, &["restore", "--json", "b", "same"]).with(0))[0];
    assert!(restored.get("new_cluster").is_none(), "{restored}");
    let url = ["restore", "--json", "b", "other", "--initial-advertise-peer-urls", "http://h1:2380"];
    let other = &json(&engine(dir, &url).with(0))[0]["new_cluster"];
    assert_eq!(other["members"][0]["peer_urls"][0], "http://h1:2380");
}

/// rule: BO-3, UT-3
#[test]
fn flags_that_do_not_fit_each_other_make_nothing() {
    let temp = of_a_cluster();
    let dir = temp.path();
    for (flags, why) in [
        (&["--initial-cluster", THREE][..], "couldn't find local name \"default\" in the initial cluster"),
        (&["--name", "m4", "--initial-cluster", THREE], "say with --name which of m1, m2, m3 is to be made"),
        (
            &["--name", "m1", "--initial-cluster", THREE, "--initial-advertise-peer-urls", "http://h2:2380"],
            "--initial-cluster has http://h1:2380 for m1 and --initial-advertise-peer-urls has http://h2:2380",
        ),
        (
            &["--initial-cluster", "default=http://h"],
            "URL address does not have the form \"host:port\": http://h",
        ),
        (&["--name", "m1", "--initial-cluster", THREE], "such as --initial-cluster-token=cairn-"),
        (&["--initial-cluster", "default=http://h:1,b=http://h:1"], "has duplicate url http://h:1"),
    ] {
        let ran = engine(dir, &[&["restore", "b", "to"], flags].concat());
        assert_eq!((ran.code, ran.out.as_str()), (64, ""), "{flags:?}");
        assert!(ran.err.contains(why), "{flags:?}: {}", ran.err);
        assert_eq!(names(dir), ["b", "store"]);
    }
}

#[test]
fn a_snapshot_of_etcd_is_called_that_and_not_damaged() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    // The first page of a bbolt file: its number, flags, count and overflow, and then the magic of a meta page.
    let mut page = vec![0; 8192];
    page[16..20].copy_from_slice(&[0xed, 0xda, 0x0c, 0xed]);
    fs::write(temp.path().join("s.db"), &page).expect("writes");
    let ran = engine(temp.path(), &["check", "s.db"]);
    assert_eq!((ran.code, ran.out.as_str()), (2, ""));
    assert!(ran.err.contains("of etcd") && ran.err.contains("etcdutl snapshot"), "{}", ran.err);
    // A snapshot ends with its checksum.
    page.extend_from_slice(&[7; 32]);
    fs::write(temp.path().join("cut.db"), &page).expect("writes");
    for (file, code, why) in [("s.db", 2, "has no checksum"), ("cut.db", 1, "does not fit its checksum")] {
        let ran = engine(temp.path(), &["restore", file, "to"]);
        assert_eq!((ran.code, ran.out.as_str()), (code, ""), "{file}");
        assert!(ran.err.contains(why), "{file}: {}", ran.err);
    }
    fs::remove_file(temp.path().join("cut.db")).expect("it is there");
    assert_eq!(names(temp.path()), ["s.db"]);
}

#[test]
fn a_bump_that_leaves_no_revisions_for_later_writes_is_refused() {
    let temp = World::sample().stop();
    engine(temp.path(), &["backup", "store", "saved"]).with(0);
    for bump in [9223372036854775000_u64, 1 << 62, 4_500_000_000_000_000_000] {
        engine(
            temp.path(),
            &["restore", "saved", "new", &format!("--bump-revision={bump}"), "--mark-compacted"],
        )
        .with(64);
    }
    assert!(!temp.path().join("new").exists());
}
