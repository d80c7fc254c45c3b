// SPDX-License-Identifier: Apache-2.0
//! The store for programs that embed the engine: against a list of values, with power losses and lost files.

use std::sync::Arc;

use cairn_engine::embedded::{RevisionStore, RevisionView};
use cairn_engine::sim::{SimVfs, SplitMix};
use cairn_engine::{Error, Options};

fn open(disk: &Arc<SimVfs>) -> RevisionStore {
    let mut options = Options::default();
    options.vfs = disk.clone();
    // Checkpoints then run beside the writes.
    options.overlay_bytes = 8 << 10;
    RevisionStore::open_with("/store", options).expect("it opens")
}

fn all(revisions: &RevisionView) -> Vec<(u64, Vec<u8>)> {
    let (mut scan, mut all) = (revisions.scan(0), Vec::new());
    while let Some((revision, value)) = scan.next().expect("it reads") {
        all.push((revision, value.to_vec()));
    }
    all
}

#[test]
fn every_acknowledged_write_and_compaction_survives_a_power_loss() {
    for seed in 0..3 {
        println!("seed {seed}");
        let (mut rng, mut disk) = (SplitMix::new(seed), Arc::new(SimVfs::new()));
        let (mut store, mut model, mut newest) = (open(&disk), Vec::new(), 0);
        for _ in 0..80 {
            let (earlier, model_earlier) = (store.read(), model.clone());
            match rng.below(12) {
                0 => {
                    disk = Arc::new(disk.after_some_power_loss(&mut rng));
                    store = open(&disk);
                }
                1 => store.settle().expect("it settles"),
                2 => {
                    let oldest = rng.below(newest + 9);
                    store.compact(oldest).expect("it compacts");
                    model.retain(|(revision, _)| *revision >= oldest);
                }
                _ => {
                    let values: Vec<_> =
                        (0..rng.below(4)).map(|_| vec![rng.next_u64() as u8; rng.index(5000)]).collect();
                    model.extend((newest + 1..).zip(values.clone()));
                    newest += values.len() as u64;
                    assert_eq!(store.write(&values).expect("it writes"), newest);
                }
            }
            assert!(all(&store.read()) == model && all(&earlier) == model_earlier);
            let requested = rng.below(newest + 2);
            let wanted =
                model.iter().find(|(revision, _)| *revision == requested).map(|(_, value)| &value[..]);
            assert_eq!(store.read().get(requested).expect("it reads").as_deref(), wanted);
        }
    }
}

#[test]
fn a_store_that_is_in_use_or_has_lost_a_file_does_not_open() {
    let disk = Arc::new(SimVfs::new());
    let _first = open(&disk);
    let mut options = Options::default();
    options.vfs = disk;
    assert!(matches!(RevisionStore::open_with("/store", options), Err(Error::Locked { .. })));

    for lost in ["engine.db", "wal"] {
        let dir = tempfile::tempdir().expect("a directory");
        RevisionStore::open(dir.path()).expect("it opens").write(&["value"]).expect("it writes");
        std::fs::rename(dir.path().join(lost), dir.path().join("elsewhere")).expect("it moves");
        assert!(RevisionStore::open(dir.path()).is_err(), "without {lost}");
    }
}

#[test]
fn a_compressing_store_refuses_a_value_that_it_would_return_changed() {
    use cairn_engine::{CommitMeta, DICTIONARIES, Db, InstallId, TreeDef, TreeKind};

    const TREE: TreeDef =
        TreeDef { id: 1, name: "own", kind: TreeKind::Append, leaf_pages: 8, weight: |_, _| 1 };
    let mut options = Options::default();
    options.vfs = Arc::new(SimVfs::new());
    options.compress_values = true;
    let db = Db::create("/store".as_ref(), &[TREE, DICTIONARIES], InstallId(1), options).expect("it is new");
    let mut txn = db.begin().expect("it begins");
    txn.append(&TREE, [1; 16], b"\x28\xb5\x2f\xfd\x20\x02\x11\x00\x00hi"[..].into());
    assert!(matches!(txn.commit(CommitMeta::default(), 1), Err(Error::ReservedPrefix)));
    assert!(db.view().get(&TREE, &[1; 16]).expect("it reads").is_none());
}
