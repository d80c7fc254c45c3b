// SPDX-License-Identifier: Apache-2.0
//! Tests of reading a store without opening it: a backup without a restore, and a checkpoint with later commits in
//! memory.

use std::path::Path;
use std::sync::Arc;

use cairn_engine::inspect::{Findings, Store};
use cairn_engine::io::{OpenHow, Vfs};
use cairn_engine::sim::{SimVfs, SplitMix};
use cairn_engine::snapshot::{BackupFiles, RestoreTo, backup, restore};
use cairn_engine::wal::{Entry, Evidence, HardState, LogBase, LogInspector, LogPart};
use cairn_engine::{Db, Error, InstallId};

use crate::store::model::{Commit, Model, SCHEMA, create, tiny};

const DIR: &str = "/member";
const BACKUP: &str = "/backups/one";
const INSTALL: InstallId = InstallId(4);
const SEED: u64 = 41;
const PAGE: usize = 4096;

/// Returns a store with several checkpoints, and the content of the newest one.
fn store(commits: u64) -> (SimVfs, Db, Model) {
    let disk = SimVfs::new();
    disk.stop_recording();
    disk.create_dir(Path::new("/backups")).expect("a directory");
    let db = create(Arc::new(disk.clone()), Path::new(DIR)).expect("a new store");
    let mut model = Model::default();
    for n in 1..=commits {
        let commit = Commit::new(SEED, n, true);
        commit.run(&db, true).expect("commits");
        model.apply(&commit);
        if n % 7 == 0 || n == commits {
            db.checkpoint().expect("makes a checkpoint");
        }
    }
    (disk, db, model)
}

/// Makes a backup of the newest checkpoint, followed by three entries of a log.
fn back_up(disk: &SimVfs, db: &Db) -> LogPart {
    let meta = db.view().meta().clone();
    let base = LogBase { index: meta.applied_index, term: meta.applied_term, install: INSTALL };
    let entry =
        |n| Entry { index: base.index + n, term: base.term, kind: 0, data: vec![n as u8; 5000].into() };
    let hard_state = HardState { term: base.term, vote: 9, commit: base.index };
    let log = LogPart { member_id: 9, base, hard_state, entries: (1..=3).map(entry).collect() };
    let snapshot = db.snapshot().expect("a snapshot").in_frames_of(4 * PAGE as u64);
    backup(&snapshot, Some(&log), disk, Path::new(BACKUP), &mut |_| {}).expect("a backup");
    log
}

/// Walks all trees and the space map. Returns the number of faults.
fn damages(store: &Store) -> Result<u64, Error> {
    let (mut findings, mut extents) = (Findings::default(), Vec::new());
    store.check_head(&mut findings);
    for tree in store.schema() {
        store.check_tree(tree, &mut findings, &mut |extent| {
            extents.push((extent.page.get(), extent.npages.into()));
            Ok(())
        })?;
    }
    store.check_space(extents, findings.count == 0, &mut findings)?;
    Ok(findings.count)
}

fn look(disk: &SimVfs, path: &Path) -> Result<(Arc<BackupFiles>, Store), Error> {
    let files = Arc::new(BackupFiles::open(disk, path)?);
    let vfs: Arc<dyn Vfs> = files.clone();
    Ok((files, Store::open(&vfs, path, SCHEMA)?))
}

#[test]
fn a_backup_reads_as_the_store_and_the_log_that_a_restore_would_make() {
    let (disk, db, model) = store(60);
    let log = back_up(&disk, &db);
    let path = Path::new(BACKUP);
    let (files, store) = look(&disk, path).expect("a backup");
    assert_eq!(damages(&store).expect("reads"), 0);
    model.check(&store.view(), &mut SplitMix::new(3)).expect("equal");

    let to = RestoreTo {
        dir: "/copy".into(),
        schema: SCHEMA,
        options: tiny(Arc::new(disk.clone())),
        install: INSTALL,
        log: None,
    };
    restore(path, &to, &mut |_| {}).expect("restored");
    let restored = disk.contents(Path::new("/copy/engine.db")).expect("is there");
    let file = files.open(&path.join("engine.db"), OpenHow::Read).expect("is there");
    let mut seen = vec![0; usize::try_from(file.size().expect("a size")).expect("small")];
    file.read_at(&mut seen, 0).expect("reads");
    // A restored store has three slots with its checkpoint, so the slots are not compared.
    assert!(seen[..2 * PAGE] == restored[..2 * PAGE], "the superblocks");
    assert!(seen[6 * PAGE..] == restored[6 * PAGE..seen.len()], "all behind the slots");
    for (at, len) in [(PAGE - 3, 7), (5 * PAGE - 1, 20 * PAGE), (seen.len() - 1, 1)] {
        let mut part = vec![1; len];
        file.read_at(&mut part, at as u64).expect("reads");
        assert!(part == seen[at..at + len], "{len} bytes from {at}");
    }
    assert!(file.read_at(&mut [0; 2], seen.len() as u64 - 1).is_err(), "the file ends there");

    let (applied_index, applied_term) = (log.base.index, log.base.term);
    let evidence = Evidence { applied_index, applied_term, install: INSTALL };
    let log_dir = files.log_dir().expect("it has a log");
    let found = LogInspector::open(&*files, &log_dir, || Ok(Some(evidence))).expect("a log");
    assert!(!found.void && found.member_id == 9, "{found:?}");
    assert_eq!(LogPart::behind(&found, log.base).expect("reads").entries, log.entries);

    let refused = [
        files.open(&path.join("engine.db"), OpenHow::ReadWrite).map(drop),
        files.remove(&path.join("engine.db")),
        file.write_all_at(b"x", 0),
    ];
    assert!(refused.iter().all(Result::is_err), "it is only read: {refused:?}");
}

#[test]
fn a_backup_that_is_cut_or_has_another_byte_is_damaged() {
    let (disk, db, _) = store(30);
    let log_bytes = back_up(&disk, &db).encode().len();
    let bytes = disk.contents(Path::new(BACKUP)).expect("is there");
    let path = Path::new("/backups/rotten");
    let mut rng = SplitMix::new(SEED);
    let mut found = [0, 0];
    for case in 0..80 {
        let mut rotten = bytes.clone();
        if case % 4 == 0 {
            rotten.truncate(rng.index(bytes.len()));
        } else {
            // Not in the log's part, because its batches have padding that no reader checks.
            rotten[log_bytes + rng.index(bytes.len() - log_bytes)] ^= 0x40;
        }
        disk.plant(path, &rotten);
        // Damage in a header shows at once, and damage in a page shows during the walk.
        match look(&disk, path) {
            Err(Error::Corrupt(damage)) => {
                assert!(damage.file.starts_with(path), "case {case}: {damage}");
                found[0] += 1;
            }
            Err(other) => panic!("case {case}: {other}"),
            Ok((_, store)) => {
                assert!(case % 4 > 0 && damages(&store).expect("reads") > 0, "case {case}");
                found[1] += 1;
            }
        }
    }
    println!("seed {SEED}: {} of 80 found when opened, {} by the walk", found[0], found[1]);
    assert!(found[0] >= 20 && found[1] >= 20, "{found:?}");
}

#[test]
fn a_checkpoint_goes_on_in_memory_beside_its_writer_and_the_file_stays_as_it_is() {
    let (disk, db, mut model) = store(30);
    let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
    let before = disk.contents(Path::new("/member/engine.db")).expect("is there");
    let looked = Store::open(&vfs, Path::new(DIR), SCHEMA).expect("a checkpoint");
    let copy = looked.in_memory().expect("reads");
    for n in 31..=60 {
        let commit = Commit::new(SEED, n, true);
        commit.run(&copy, true).expect("commits");
        model.apply(&commit);
        assert!(!copy.checkpoint().expect("has nothing to do"), "nothing is folded");
    }
    model.check(&copy.view(), &mut SplitMix::new(5)).expect("equal");
    assert!(disk.contents(Path::new("/member/engine.db")).expect("is there") == before);
    let own = Commit::new(SEED + 1, 31, true);
    own.run(&db, true).expect("the store is not locked, and knows nothing of the copy");
}
