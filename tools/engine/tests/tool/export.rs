// SPDX-License-Identifier: Apache-2.0
//! `export` and `import`: the same store comes back, and a bad export makes no store.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use expect_test::expect_file;

use crate::world::{World, engine, json, state_of};

const LEASES: &str = "--accept-loss=leases";
const TOKEN: &str = "--initial-cluster-token=etcd-cluster";

/// Removes the sample's lease from the lines of an export. The sample never grants it, so an import drops it.
fn without_lease(text: &str) -> String {
    text.replace("\"lease\":42", "\"lease\":0")
}

/// The field `auth` of an export, with a hash and a key that are no text.
const AUTH: &str = concat!(
    r#"{"enabled":true,"revision":9,"users":[{"name":"app","password_hash_base64":"/w==","no_password":false,"#,
    r#""roles":["all"]},{"name":"root","password_hash":"","no_password":true,"roles":["root"]}],"#,
    r#""roles":[{"name":"all","permissions":[{"perm_type":2,"key_base64":"/gA=","range_end":"\u0000"}]}]}"#
);

fn with_auth(head: &str, auth: &str) -> String {
    format!("{},\"auth\":{auth}}}", head.strip_suffix('}').expect("an object"))
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).expect("is there")
}

#[test]
fn an_export_and_what_is_made_of_it_are_as_people_read_them() {
    let temp = World::sample().stop();
    let dir = temp.path();
    let before = state_of(&dir.join("store"));
    let mut text = String::new();
    for args in [
        &["export", "store", "keys"][..],
        &["import", "keys", "copy", LEASES, TOKEN],
        &["export", "store", "all", "--history"],
        &["import", "all", "whole", LEASES, TOKEN],
        &["export", "store", "old", "--at", "300"],
        &["export", "store", "never", "--at", "100"],
        &["export", "store", "keys"],
        &["import", "keys", "copy"],
    ] {
        let ran = engine(dir, args);
        text += &format!("$ engine {}\n{}{}", args.join(" "), ran.out, ran.err);
        text += &if ran.code == 0 { "\n".into() } else { format!("[exit status {}]\n\n", ran.code) };
    }
    expect_file!["../data/export.txt"].assert_eq(&text);
    let mode = fs::metadata(dir.join("keys")).expect("is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "the keys are for their owner alone");
    assert_eq!(state_of(&dir.join("store")), before);
    let keys = read(dir, "keys");
    let some: Vec<&str> = keys.lines().take(2).chain(keys.lines().skip(1_002)).collect();
    expect_file!["../data/export-lines.txt"].assert_eq(&(some.join("\n") + "\n"));
    json(&keys);
}

#[test]
fn keys_come_back_with_all_that_they_had() {
    let temp = World::sample().stop();
    let dir = temp.path();
    for at in [&[][..], &["--at", "700"]] {
        let export = |store: &str, at: &[&str]| engine(dir, &[&["export", store], at].concat()).with(0);
        let original = export("store", at);
        fs::write(dir.join("lines"), &original).expect("writes");
        let copy = if at.is_empty() { "now" } else { "then" };
        let report = &json(&engine(dir, &["import", "--json", "lines", copy, LEASES]).with(0))[0];
        assert_eq!(report["keys_without_their_lease"], u64::from(at.is_empty()), "{report}");
        assert_eq!(export(copy, &[]), without_lease(&original), "{at:?}");
        let check = &json(&engine(dir, &["check", "--deep", "--json", copy]).with(0))[0];
        assert_eq!(check["content"]["attachments"], 0);
        let listed = |store: &str, at: &[&str]| {
            let keys = engine(dir, &[&["dump", "--json", "--values", store], at].concat()).with(0);
            without_lease(&keys)
        };
        assert_eq!(listed(copy, &[]), listed("store", at), "{at:?}");
    }
}

#[test]
fn a_history_comes_back_whole() {
    let mut world = World::sample();
    for n in 0..300 {
        world.put(&format!("often/{}", n % 3), n.to_string().as_bytes(), 0);
        if n % 40 == 39 {
            world.delete(&format!("often/{}", n % 3));
        }
    }
    // A delete at the compact revision itself can still be watched, so the export must keep it.
    world.delete("often/0");
    world.compact(1_046 + 2 + 300 + 7 + 1);
    world.checkpoint();
    for n in 0..100 {
        world.put("often/0", n.to_string().as_bytes(), 0);
    }
    world.checkpoint();
    let temp = world.stop();
    let dir = temp.path();
    let export = |store: &str| engine(dir, &["export", "--history", store]).with(0);
    let original = export("store");
    assert!(original.contains("\"revision\":\"1356.0\",\"change\":\"delete\""), "the delete is part of it");
    fs::write(dir.join("lines"), &original).expect("writes");
    engine(dir, &["import", "lines", "copy", LEASES]).with(0);
    assert_eq!(export("copy"), without_lease(&original));
    engine(dir, &["check", "--deep", "copy"]).with(0);
    for at in ["1356", "1380", "1456"] {
        let of = |store: &str| {
            without_lease(&engine(dir, &["dump", "--json", "--values", "--at", at, store]).with(0))
        };
        assert_eq!(of("copy"), of("store"), "at {at}");
    }
    let history = |store: &str| engine(dir, &["get", "--history", "--json", store, "often/0"]).with(0);
    let newest = |text: String| text.lines().take(100).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(newest(history("copy")), newest(history("store")));
    // Before any compaction the export has to hold everything.
    let mut young = World::new();
    young.put("a", b"1", 0);
    young.delete("a");
    young.put("a", b"\xff", 0);
    young.checkpoint();
    let temp = young.stop();
    let dir = temp.path();
    engine(dir, &["export", "--history", "store", "lines"]).with(0);
    engine(dir, &["import", "lines", "copy"]).with(0);
    engine(dir, &["export", "--history", "copy", "again"]).with(0);
    assert_eq!(read(dir, "lines"), read(dir, "again"));
    assert_eq!(read(dir, "lines").lines().count(), 5);
}

#[test]
fn lines_that_an_editor_saved_make_the_same_store() {
    let mut world = World::new();
    world.put("a", "zw\u{f6}lf".as_bytes(), 0);
    world.checkpoint();
    let temp = world.stop();
    let dir = temp.path();
    let original = engine(dir, &["export", "store"]).with(0);
    let spaced = format!("\u{feff}{}\n  \n", original.replace('\n', "\r\n\n"));
    let utf16: Vec<u8> = spaced.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, bytes) in [("utf8", spaced.into_bytes()), ("utf16", utf16)] {
        fs::write(dir.join("lines"), bytes).expect("writes");
        engine(dir, &["import", "lines", name]).with(0);
        assert_eq!(engine(dir, &["export", name]).with(0), original, "{name}");
    }
}

#[test]
fn what_is_no_export_makes_no_member() {
    let temp = World::sample().stop();
    let dir = temp.path();
    engine(dir, &["export", "store", "good"]).with(0);
    let good = read(dir, "good");
    let lines: Vec<&str> = good.lines().collect();
    let with = |change: &dyn Fn(&mut Vec<String>)| {
        let mut lines: Vec<String> = lines.iter().map(|line| (*line).to_owned()).collect();
        change(&mut lines);
        lines.join("\n") + "\n"
    };
    let last = lines.len();
    for (text, code, why) in [
        (String::new(), 1, "line 1: it is empty".to_owned()),
        ("{}\n".to_owned(), 1, "line 1: an export begins with its revision".to_owned()),
        (
            with(&|l| l[0] = l[0].replace("export\":1", "export\":2")),
            2,
            "the form of the export is 2".to_owned(),
        ),
        (with(&|l| drop(l.pop())), 1, format!("line {last}: the export was cut short")),
        (good[..good.len() / 2].to_owned(), 1, "an object: the export was cut short".to_owned()),
        (with(&|l| l[5] = l[5].replacen(',', " ", 1)), 1, "expected `,` or `}` at column".to_owned()),
        (with(&|l| l[5] = "{".into()), 1, "does not end on its line".to_owned()),
        (
            with(&|l| l[0] = with_auth(&l[0], &AUTH.replace("[\"root\"]", "[]"))),
            1,
            "no user root has the role root".to_owned(),
        ),
        (
            with(&|l| l[0] = with_auth(&l[0], &AUTH.replace("enabled", "enable"))),
            1,
            "auth: unknown field `enable`".to_owned(),
        ),
        (with(&|l| drop(l.remove(9))), 1, format!("line {}: there are other numbers", last - 1)),
        (with(&|l| l.swap(8, 9)), 1, "it does not follow the one before it".to_owned()),
        (with(&|l| l.push("{}".into())), 1, format!("line {}: nothing follows the last line", last + 1)),
        (
            with(&|l| l[5] = l[5].replace("\"put\"", "\"got\"")),
            1,
            "line 6: a change is a put or a delete".to_owned(),
        ),
        (
            with(&|l| l[5] = l[5].replace("\"version\":1", "\"version\":0")),
            1,
            "does not follow from".to_owned(),
        ),
        (with(&|l| l[5] = l[5].replace("\"key\"", "\"kay\"")), 1, "line 6: a change has a key".to_owned()),
        (
            with(&|l| l[5] = l[5].replace("\"value\":\"", "\"value\":\"\u{fc}")),
            1,
            "if you edited the value, remove value_bytes".to_owned(),
        ),
        (
            with(&|l| l[0] = l[0].replacen("1048", "900", 1)),
            1,
            "the store cannot end before its changes do".to_owned(),
        ),
    ] {
        fs::write(dir.join("bad"), text).expect("writes");
        let ran = engine(dir, &["import", "bad", "made"]);
        assert_eq!((ran.code, ran.out.as_str()), (code, ""), "{why}: {}", ran.err);
        assert!(ran.err.contains(&why), "{why}: {}", ran.err);
        assert!(!dir.join("made").exists(), "{why}");
    }
    let ran = engine(dir, &["export", "store", "no/such/dir"]);
    assert_eq!(ran.code, 2, "{}", ran.err);
}

#[test]
fn an_import_makes_nothing_until_each_loss_is_accepted_and_has_ids_of_its_own() {
    let temp = World::sample().stop();
    let dir = temp.path();
    let export = engine(dir, &["export", "store"]).with(0);
    fs::write(dir.join("lines"), export.replacen('{', r#"{"omitted":["limits"],"#, 1)).expect("writes");
    for (flags, open) in [(&[][..], "leases,settings"), (&[LEASES], "settings")] {
        let ran = engine(dir, &[&["import", "lines", "made"], flags].concat());
        assert!(ran.code == 2 && ran.err.ends_with(&format!(" --accept-loss {open}\n")), "{}", ran.err);
        assert!(!dir.join("made").exists());
    }
    let [one, other] = ["one", "other"].map(|to| {
        let report = engine(dir, &["import", "--json", "lines", to, "--accept-loss=leases,settings"]).with(0);
        json(&report)[0]["member_id"].clone()
    });
    assert_ne!(one, other);
}

#[test]
fn users_and_roles_come_back_byte_for_byte() {
    let temp = World::new().stop();
    let dir = temp.path();
    let plain = engine(dir, &["export", "store"]).with(0);
    let (head, rest) = plain.split_once('\n').expect("a head");
    let lines = format!("{}\n{rest}", with_auth(head, AUTH));
    fs::write(dir.join("lines"), &lines).expect("writes");
    let report = &json(&engine(dir, &["import", "--json", "lines", "copy"]).with(0))[0];
    assert!(report["users"] == 2 && report["roles"] == 1 && report["auth_enabled"] == true, "{report}");
    assert_eq!(engine(dir, &["export", "copy"]).with(0), lines);
    json(&lines);
}

#[test]
fn output_that_cannot_be_written_is_reported() {
    let temp = World::sample().stop();
    for args in [&["export", "store"][..], &["dump", "--json", "store"], &["info", "store"], &["--help"]] {
        let full = fs::File::options().write(true).open("/dev/full").expect("Linux has it");
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_engine"));
        let ran = command.args(args).current_dir(temp.path()).stdout(full).output().expect("it runs");
        let said = String::from_utf8_lossy(&ran.stderr);
        assert!(ran.status.code() == Some(2) && said.contains("cannot write the output"), "{args:?}: {said}");
    }
}
