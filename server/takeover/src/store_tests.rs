// SPDX-License-Identifier: Apache-2.0
//! What the last step of a copy may cost, because clients wait for it.

use super::*;
use crate::agreement::LogSummary;
use cairn_proto::{membershippb::Member, mvccpb::KeyValue};

const MEMBER_ID: u64 = 1;

fn put(revision: i64) -> MirrorChange {
    let field = |number| format!(r#""field-{number}":"value {}","#, revision * number);
    let kv = KeyValue {
        key: format!("key-{revision}").into(),
        value: (0..40).map(field).collect::<String>().into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        ..KeyValue::default()
    };
    MirrorChange { kv, sub: 0, delete: false }
}

fn copy_with_unwritten_changes(dir: &Path) -> HistoryCopy {
    let mut options = Options::default();
    options.compress_values = true;
    let db = create(dir, MEMBER_ID, &options).unwrap();
    let mut copy = HistoryCopy {
        dir: dir.to_path_buf(),
        store: Store::open(db.clone()).unwrap(),
        db,
        replayer: None,
        entry_count: 0,
        unproven: None,
        unproven_bytes: 0,
        source_release: None,
        source_hash: None,
    };
    copy.append(&Vec::from_iter((2..2_000).map(put))).unwrap();
    copy
}

#[test]
fn a_copy_trains_a_dictionary_while_it_follows_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let copy = copy_with_unwritten_changes(&dir.path().join("copy"));
    fold(&copy.db).unwrap();
    assert!(copy.db.stats().dictionaries > 0);
}

#[test]
fn the_end_of_a_copy_trains_no_dictionary() {
    let dir = tempfile::tempdir().unwrap();
    let mut copy = copy_with_unwritten_changes(&dir.path().join("copy"));
    let db = copy.db.clone();
    copy.replayer = Some(LogReplayer::new(&db, None).unwrap());
    let members = vec![Member { id: MEMBER_ID, ..Member::default() }];
    let source = LogSummary { cluster_id: 1, last_index: 10, members, ..LogSummary::default() };
    copy.finish(&Origin { source, term: 2 }).unwrap();
    assert_eq!(db.overlay_bytes(), 0, "the changes are in the file");
    assert_eq!(db.stats().dictionaries, 0);
}
