// SPDX-License-Identifier: Apache-2.0
//! Each command on each kind of store that the library makes.

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_engine::embedded::RevisionStore;
use cairn_engine::{CommitMeta, Db, InstallId, Options, TreeDef, TreeKind};
use cairn_mvcc::{Database, Keys, Transaction};
use expect_test::expect;

use crate::world::{engine, flip, leaves};

const COMMANDS: [&str; 22] = [
    "info store",
    "check store",
    "check --deep store",
    "dump store --values",
    "get store 2",
    "stats store",
    "pages store",
    "page store 8",
    "map store",
    "scrub store",
    "wal dump store",
    "wal verify store",
    "backup store saved",
    "restore saved restored",
    "restore saved cluster --name m1",
    "defrag store smaller",
    "export store exported",
    "import exported imported",
    "surgery previous-slot store earlier --i-accept-data-loss",
    "surgery rebuild-space-map store mapped --i-accept-data-loss",
    "surgery cut-wal store cut --i-accept-data-loss",
    "surgery salvage store salvaged --i-accept-data-loss",
];
/// These must open as what they were made from, with all its writes.
const COPIES: [&str; 4] = ["restored", "smaller", "earlier", "mapped"];

/// Leaves some writes in the tree file and some only in the WAL, as a crash does.
fn make_database(dir: &Path) {
    let running = dir.with_file_name("running");
    let db = Database::open(&running).expect("it opens");
    db.commit(Transaction::new().put("1", "red").put("gone/1", "").put("z", "")).expect("it writes");
    drop(db);
    let db = Database::open(&running).expect("it opens");
    db.commit(Transaction::new().put("2", "green").delete_range(Keys::prefix("gone/"))).expect("it writes");
    db.delete_range("z"..).expect("it deletes");
    assert!(Command::new("cp").arg("-r").args([&running, dir]).status().expect("cp runs").success());
}

fn make_revision_store(dir: &Path) {
    let mut store = RevisionStore::open(dir).expect("it opens");
    store.write(&["red"]).expect("it writes");
    store.settle().expect("it settles");
    store.write(&["green"]).expect("it writes");
}

fn make_own_trees(dir: &Path) {
    const TREE: TreeDef = TreeDef {
        id: 1,
        name: "own",
        kind: TreeKind::Ordered,
        leaf_pages: 1,
        weight: |_, value| value.len() as u64,
    };
    let db = Db::create(dir, &[TREE], InstallId(1), Options::default()).expect("it is new");
    let mut txn = db.begin().expect("it begins");
    txn.insert(&TREE, b"key", b"value").expect("it reads");
    txn.commit(CommitMeta::default(), 1).expect("it commits");
    db.checkpoint().expect("it writes");
}

fn run(dir: &Path, line: &str) -> crate::world::Ran {
    engine(dir, &Vec::from_iter(line.split(' ')))
}

#[test]
fn no_command_calls_a_sound_store_damaged_and_each_copy_opens() {
    let dirs = [make_database, make_revision_store, make_own_trees].map(|make| {
        let dir = tempfile::tempdir().expect("a directory");
        make(&dir.path().join("store"));
        dir
    });
    let mut table = format!("{:39}Database  RevisionStore  Db\n", "");
    for command in COMMANDS {
        let [database, revisions, own] = dirs.each_ref().map(|dir| {
            let ran = run(dir.path(), command);
            println!("{command}: {}", ran.err);
            assert!([0, 2].contains(&ran.code), "{command}: {}{}", ran.out, ran.err);
            if ran.code == 0 { "ok" } else { "refused" }
        });
        table += &format!(
            "{:39}{database:10}{revisions:15}{own}\n",
            command.trim_end_matches(" --i-accept-data-loss")
        );
    }
    expect![[r#"
                                               Database  RevisionStore  Db
        info store                             ok        ok             refused
        check store                            ok        ok             refused
        check --deep store                     ok        ok             refused
        dump store --values                    ok        ok             refused
        get store 2                            ok        ok             refused
        stats store                            ok        refused        refused
        pages store                            ok        ok             refused
        page store 8                           ok        ok             refused
        map store                              ok        ok             refused
        scrub store                            ok        ok             ok
        wal dump store                         ok        ok             refused
        wal verify store                       ok        ok             refused
        backup store saved                     ok        ok             refused
        restore saved restored                 ok        ok             refused
        restore saved cluster --name m1        ok        refused        refused
        defrag store smaller                   ok        ok             refused
        export store exported                  ok        refused        refused
        import exported imported               ok        refused        refused
        surgery previous-slot store earlier    ok        ok             refused
        surgery rebuild-space-map store mapped ok        ok             refused
        surgery cut-wal store cut              refused   refused        refused
        surgery salvage store salvaged         ok        refused        refused
    "#]]
    .assert_eq(&table);

    let [database, revisions, _] = dirs.each_ref().map(|dir| dir.path());
    for copy in COPIES {
        let db = Database::open(database.join(copy)).expect(copy);
        let entries = Vec::from_iter(db.range(..).map(|entry| entry.expect("it reads")));
        assert_eq!(
            format!("{entries:?}"),
            r#"["1" = "red" at revision 2, "2" = "green" at revision 3]"#,
            "{copy}"
        );
        assert_eq!(db.put("3", "blue").expect("it writes"), 5, "{copy}");
        let mut store = RevisionStore::open(revisions.join(copy)).expect(copy);
        assert_eq!(store.read().get(2).expect("it reads").as_deref(), Some(&b"green"[..]), "{copy}");
        assert_eq!(store.write(&["blue"]).expect("it writes"), 3, "{copy}");
    }
    for dir in [database, revisions] {
        assert_eq!(run(dir, "get store 2 --raw").with(0), "green");
        run(dir, "restore saved store").with(2);
    }
    assert_eq!(
        run(database, "dump cluster --changes").with(0),
        run(database, "dump store --changes").with(0)
    );
    assert!(
        Database::open(database.join("cluster")).expect_err("a member's").to_string().contains("a member")
    );

    run(database, "restore saved bumped --bump-revision 100 --mark-compacted").with(0);
    assert_eq!(Database::open(database.join("bumped")).expect("it opens").oldest_revision(), 104);
    fs::remove_file(database.join("bumped/member/engine.db")).expect("it exists");
    assert!(Database::open(database.join("bumped")).is_err());
}

#[test]
fn a_store_that_has_lost_its_log_opens_again_with_its_last_checkpoint() {
    let [database, revisions] = [make_database, make_revision_store].map(|make| {
        let dir = tempfile::tempdir().expect("a directory");
        make(&dir.path().join("store"));
        fs::remove_dir_all(dir.path().join("store/wal")).expect("it exists");
        run(dir.path(), "surgery cut-wal store cut --i-accept-data-loss").with(0);
        dir
    });
    assert_eq!(Database::open(database.path().join("cut")).expect("it opens").range(..).count(), 3);
    assert_eq!(RevisionStore::open(revisions.path().join("cut")).expect("it opens").read().newest(), 1);
}

#[test]
fn no_result_of_a_store_without_its_log_passes_for_complete() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    make_database(&dir.join("store"));
    fs::remove_dir_all(dir.join("store/wal")).expect("it exists");
    run(dir, "export store exported").with(2);
    run(dir, "export store exported --without-log").with(0);
    let report = run(dir, "surgery rebuild-space-map store mapped --i-accept-data-loss").out;
    assert!(report.contains("any write after revision 2"), "{report}");
}

#[test]
fn no_command_takes_an_older_checkpoint_for_the_data_of_a_damaged_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let store = dir.join("store/member");
    Database::open(&store).expect("it opens").put("k", "v").expect("it writes");
    drop(Database::open(&store).expect("it opens"));
    let index = cairn_mvcc::SCHEMA.iter().find(|tree| tree.name == "idx").expect("a tree");
    let file = store.join("engine.db");
    flip(&file, leaves(dir, index)[0] * 4096 + 100);
    let damaged = fs::read(&file).expect("it exists");

    assert!(Database::open(&store).is_err_and(|error| error.to_string().contains("its newest checkpoint")));
    assert!(cairn_engine_tool::tasks::shrink_store(&store).is_err());
    assert!(fs::read(&file).expect("it exists") == damaged);
    run(dir, "scrub store").with(1);
    assert!(!run(dir, "check store").with(1).contains("harmless"));
    assert!(run(dir, "dump store --without-log").err.contains("this shows an older one"));
    let cut = run(dir, "surgery cut-wal store cut --i-accept-data-loss").out;
    assert!(cut.contains("entries 1 to 2 of the log"), "{cut}");
    run(dir, "surgery salvage store salvaged --i-accept-data-loss");
    assert_eq!(Database::open(dir.join("salvaged")).expect("it opens").range(..).count(), 1);
}

#[test]
fn damage_to_the_end_of_a_log_that_the_tool_has_made_is_a_reported_loss() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    make_database(&dir.join("store"));
    for (copy, is_truncated) in [("zeroed", false), ("truncated", true)] {
        run(dir, &format!("defrag store {copy}")).with(0);
        let wal = dir.join(copy).join("member/wal");
        let files = fs::read_dir(&wal).expect("it exists").map(|file| file.expect("it is listed").path());
        let segment = files.filter(|file| file.extension().is_some()).max().expect("a segment");
        let mut bytes = fs::read(&segment).expect("it exists");
        bytes[2 * 4096..].fill(0);
        if is_truncated {
            bytes.truncate(2 * 4096);
            fs::remove_file(wal.join("end")).expect("it exists");
        }
        fs::write(segment, bytes).expect("it is ours");

        assert!(Database::open(dir.join(copy)).is_err(), "{copy}");
        let report = run(dir, &format!("surgery cut-wal {copy} {copy}-cut --i-accept-data-loss")).with(0);
        assert!(report.contains("of the log") && !report.contains("nothing"), "{report}");
    }
}

#[test]
fn no_copy_goes_where_it_would_block_its_source_and_a_leftover_blocks_no_backup() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    make_database(&dir.join("store"));
    run(dir, "defrag store store/member").with(2);

    fs::create_dir(dir.join("store/member.partial")).expect("it is new");
    run(dir, "backup store saved").with(0);
    Database::open(dir.join("store")).expect("it opens");
}

#[test]
fn a_tree_file_beside_the_log_of_another_is_damage_that_a_cut_repairs() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    make_database(&dir.join("store"));
    run(dir, "defrag store smaller").with(0);
    fs::rename(dir.join("smaller/member/engine.db"), dir.join("store/engine.db")).expect("it exists");
    assert!(run(dir, "check store").with(1).contains("belongs to another"));
    assert_ne!(run(dir, "backup store saved").code, 0);

    let report = run(dir, "surgery cut-wal store cut --i-accept-data-loss").with(0).to_owned();
    assert!(!report.lines().any(|line| line.starts_with("lost") && line.ends_with("nothing")), "{report}");
    assert_eq!(Database::open(dir.join("cut")).expect("it opens").range(..).count(), 3);
}

#[test]
fn a_salvaged_database_is_a_database_with_a_later_revision() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    make_database(&dir.join("store"));
    let salvage = |to: &str| run(dir, &format!("surgery salvage store {to} --i-accept-data-loss"));
    assert!(salvage("whole").with(0).ends_with("open it as a Database\n"));
    salvage("member --name m1").with(0);
    assert!(Database::open(dir.join("member")).is_err());
    fs::remove_dir_all(dir.join("store/wal")).expect("it exists");
    fs::create_dir(dir.join("store/wal")).expect("it is gone");
    salvage("partial").with(1);

    for (copy, keys) in [("whole", 2), ("partial", 3)] {
        let db = Database::open(dir.join(copy)).expect(copy);
        assert_eq!(db.range(..).flatten().count(), keys, "{copy}");
        assert!(db.put("next", "").expect("it writes") > 1_000_000_000, "{copy}");
    }
}

#[test]
fn a_copy_that_has_lost_the_end_of_its_log_opens_only_after_a_cut() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let db = Database::open(dir.join("running")).expect("it opens");
    let copy = |words: &[&str]| {
        assert!(Command::new("cp").args(words).current_dir(dir).status().expect("cp runs").success())
    };
    db.put("kept", "").expect("it writes");
    copy(&["-r", "running", "store"]);
    db.put("lost", "").expect("it writes");
    drop(db);
    Database::open(dir.join("running")).expect("it opens").put("marked", "").expect("it writes");
    copy(&["running/wal/end", "store/wal/end"]);

    let refusal = Database::open(dir.join("store")).expect_err("it lacks a write");
    assert!(refusal.to_string().contains("has lost its end"), "{refusal}");
    run(dir, "check store").with(1);
    for operation in ["previous-slot", "rebuild-space-map"] {
        run(dir, &format!("surgery {operation} store repaired --i-accept-data-loss")).with(1);
        assert!(!dir.join("repaired").exists());
    }
    run(dir, "surgery cut-wal store cut --i-accept-data-loss").with(0);
    assert_eq!(Database::open(dir.join("cut")).expect("it opens").range(..).count(), 1);
}

#[test]
fn no_command_reads_a_store_of_small_pairs_many_times_over() {
    let dir = tempfile::tempdir().expect("a directory");
    let db = Database::open(&dir).expect("it opens");
    let mut puts = Transaction::new();
    for n in 0..20_000_u64 {
        puts.put(format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)), format!("{n:016}"));
    }
    db.commit(&puts).expect("it commits");
    db.close().expect("it closes");
    let store_bytes = dir.path().join("engine.db").metadata().expect("it exists").len();
    for command in ["dump", "dump --values", "stats", "export", "check --deep"] {
        // The kernel adds the bytes that a child has read to those of its parent.
        let script = format!(r#""$0" {command} "$1" >/dev/null && sed -n 's/^rchar: //p' /proc/$$/io"#);
        let mut shell = std::process::Command::new("sh");
        let output = shell
            .args(["-c", &script, env!("CARGO_BIN_EXE_engine")])
            .arg(dir.path())
            .output()
            .expect("it runs");
        let read_bytes: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().expect("a number");
        println!("{command} reads {read_bytes} bytes of {store_bytes}");
        assert!(read_bytes <= 3 * store_bytes, "{command} reads {read_bytes} bytes of {store_bytes}");
    }
}

#[test]
fn a_store_that_fits_no_cache_is_read_at_most_twice() {
    use cairn_engine::inspect::{Findings, Store};
    use cairn_mvcc::{InspectedStore, KeyRange, ListMode, OpError, Revision, SCHEMA};
    use std::ops::ControlFlow::{self, Break, Continue};

    let dir = tempfile::tempdir().expect("a directory");
    let db = Database::open(&dir).expect("it opens");
    let key = |n: u64| format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    for first in (0..20_000).step_by(100) {
        let mut puts = Transaction::new();
        for n in first..first + 100 {
            // Some values are blobs.
            let parts = if n % 200 == 0 { 600 } else { 5 };
            puts.put(key(n), Vec::from_iter((1..parts).flat_map(|part| key(n * 7 + part).into_bytes())));
        }
        db.commit(&puts).expect("it commits");
    }
    let older_revision = db.revision();
    // These keys get more revisions than their cells have.
    for round in 0..100 {
        let mut puts = Transaction::new();
        for n in 0..300 {
            puts.put(key(n), round.to_string());
        }
        db.commit(&puts).expect("it commits");
    }
    let mut overwrites = Transaction::new();
    for n in (0..20_000).step_by(2) {
        overwrites.put(key(n), "new");
    }
    db.commit(&overwrites).expect("it commits");
    db.close().expect("it closes");
    let store_bytes = dir.path().join("engine.db").metadata().expect("it exists").len();
    let expect_reads = |what: &str, percent_max: u64, work: &mut dyn FnMut()| {
        let before = read_bytes();
        work();
        let percent = 100 * (read_bytes() - before) / store_bytes;
        println!("{what} reads {percent} % of {store_bytes} bytes");
        assert!(percent <= percent_max, "{what} reads {percent} % of the store");
    };
    let store = Store::open(&crate::world::vfs(), dir.path(), SCHEMA).expect("it opens");
    store.cache_lookups(store_bytes as usize / 3);
    let stored = InspectedStore::new(store.view()).expect("it reads");
    let list = |revision, mode, flow: ControlFlow<()>| {
        let store = Store::open(&crate::world::vfs(), dir.path(), SCHEMA).expect("it opens");
        store.cache_lookups(store_bytes as usize / 3);
        let stored = InspectedStore::new(store.view()).expect("it reads");
        stored.keys::<OpError>(&KeyRange::all(), revision, mode, |_| Ok(flow)).expect("it reads");
    };
    expect_reads("a list", 40, &mut || list(0, ListMode::Sizes, Continue(())));
    expect_reads("a list of one value", 10, &mut || list(0, ListMode::Values, Break(())));
    expect_reads("a list with values", 200, &mut || list(0, ListMode::Values, Continue(())));
    expect_reads("a list of older revisions", 200, &mut || {
        list(older_revision, ListMode::Sizes, Continue(()))
    });
    expect_reads("a list of older values", 200, &mut || list(older_revision, ListMode::Values, Continue(())));
    for revision in [stored.revision(), older_revision] {
        let mut keys = 0;
        expect_reads("an export", 100, &mut || {
            let each = |_: cairn_mvcc::StoredChange<'_>| {
                keys += 1;
                Ok::<_, OpError>(Continue(()))
            };
            stored.changes_at(revision, false, Revision::default(), each).expect("it reads");
        });
        assert_eq!(keys, 20_000);
    }
    expect_reads("a comparison of the trees", 100, &mut || {
        stored.check(&mut || Ok(()), &mut |damage| panic!("{damage}")).expect("it reads");
    });
    let mut findings = Findings { sound_extents: Some(Default::default()), ..Findings::default() };
    let mut walk = |store: &Store| {
        for tree in store.schema() {
            store.check_tree(tree, &mut findings, &mut |_| Ok(())).expect("it reads");
        }
    };
    expect_reads("a walk", 100, &mut || walk(&store));
    let seq = store.seqs_before().next().expect("a close leaves an older checkpoint");
    let older = store.before(seq).expect("it reads").expect("nobody writes");
    expect_reads("the walk of an older checkpoint", 5, &mut || walk(&older));
    assert_eq!(findings.count, 0);
}

/// Returns the bytes that this thread has read.
fn read_bytes() -> u64 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").expect("Linux counts");
    counts.split_whitespace().nth(1).and_then(|bytes| bytes.parse().ok()).expect("rchar is first")
}

#[test]
fn far_revisions_and_a_key_that_changes_often_cost_no_more_reads() {
    use cairn_engine::inspect::Store;
    use cairn_engine::{Db, InstallId, Options};
    use cairn_mvcc::{
        InspectedStore, KeyRange, KvRef, ListMode, Loader, OpError, Revision, SCHEMA, StoredChange,
    };

    let dir = tempfile::tempdir().expect("a directory");
    let db = Db::create(dir.path(), SCHEMA, InstallId(7), Options::default()).expect("a new store");
    let keys = Vec::from_iter((1..=2_000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()));
    let put = |key, create, modified| {
        let kv = KvRef { key, create, modified, version: modified - create + 1, value: b"v", lease: 0 };
        StoredChange { revision: Revision::new(modified, 0), delete: false, kv }
    };
    // No leaf of these fits a directory.
    let far = keys.iter().zip(1..).map(|(key, n)| put(&key[..], n * 1_000_000, n * 1_000_000));
    let [first, last] = [3_000_000_000, 3_000_200_000];
    let mut loader = Loader::new(db.clone(), first - 1).expect("it is empty");
    loader.load(far.chain((first..=last).map(|main| put(b"hot", first, main)))).expect("it loads");
    loader.finish(last).expect("it ends");
    cairn_backup::load::finish(&db).expect("it makes a checkpoint");
    drop(db);
    let store_bytes = dir.path().join("engine.db").metadata().expect("it exists").len();
    let store = Store::open(&crate::world::vfs(), dir.path(), SCHEMA).expect("it opens");
    store.cache_lookups(2 << 20);
    let stored = InspectedStore::new(store.view()).expect("it reads");

    let before = read_bytes();
    let each = |_: cairn_mvcc::ListedPair<'_>| Ok::<_, OpError>(std::ops::ControlFlow::Continue(()));
    stored.keys(&KeyRange::all(), 0, ListMode::Values, each).expect("it reads");
    let pair = stored.get(b"hot", first + 5).expect("it reads").expect("it exists");
    assert_eq!(KvRef::decode(&pair).map(|kv| kv.modified), Some(first + 5));
    let bytes = read_bytes() - before;
    assert!(bytes < store_bytes / 6, "{bytes} bytes of {store_bytes}");
}

#[test]
fn a_value_that_changes_in_the_file_after_its_leaf_was_read_is_reported() {
    use std::os::unix::fs::FileExt as _;

    let dir = tempfile::tempdir().expect("a directory");
    let db = Database::open(&dir).expect("it opens");
    let value = "a value that is too long for a copy in the index, and that this test finds in the file";
    db.put("first", "1").expect("it commits");
    db.put("second", value).expect("it commits");
    db.close().expect("it closes");
    let store = cairn_engine::inspect::Store::open(&crate::world::vfs(), dir.path(), cairn_mvcc::SCHEMA);
    let store = store.expect("it opens");
    store.cache_lookups(1 << 20);
    let stored = cairn_mvcc::InspectedStore::new(store.view()).expect("it reads");
    assert!(stored.get(b"first", 0).expect("it reads").is_some());
    assert!(stored.get(b"second", 0).expect("it reads").is_some_and(|pair| pair.ends_with(value.as_bytes())));

    let path = dir.path().join("engine.db");
    let bytes = std::fs::read(&path).expect("it reads");
    let file = std::fs::File::options().write(true).open(&path).expect("it opens");
    for (offset, _) in bytes.windows(value.len()).enumerate().filter(|(_, part)| *part == value.as_bytes()) {
        file.write_all_at(b"A", offset as u64).expect("it writes");
    }
    let error = stored.get(b"second", 0).expect_err("the value has changed");
    assert!(error.to_string().contains("checksum"), "{error}");
}

#[test]
fn defrag_takes_a_database_out_of_format_3_and_back() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| temp.path().join(name).display().to_string();
    let run = |args: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_engine")).args(args).output().expect("it runs");
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).expect("it is text")
    };
    make_database(path("first").as_ref());
    let entries =
        |name| Vec::from_iter(Database::open_read_only(path(name)).expect("it opens").range(..).flatten());
    for (from, to, format, line) in
        [("first", "plain", "2", "1, and before 3"), ("plain", "copied", "3", "3, and before 1")]
    {
        let report = run(&["defrag", &path(from), &path(to), "--format", format]);
        assert!(report.contains(line), "{report}");
        run(&["check", "--deep", &path(to)]);
        assert_eq!(entries(to), entries("first"));
    }
    assert_eq!(entries("first").len(), 2);
}
