// SPDX-License-Identifier: Apache-2.0
//! Converts a store into etcd's database and back. The result must be the same.

mod etcd_log;

use bytes::Bytes;
use cairn_core::{
    Version,
    auth::records::{role_record, state_record, user_record},
    lessor::StoredLease,
    state::{lease_entry, stored_auth, stored_lease},
};
use cairn_engine::{
    Db, InstallId, Options,
    sim::{SimVfs, SplitMix},
};
use cairn_etcd::{DatabaseImage, EtcdDatabase, bbolt::Database, log::LogReader};
use cairn_mvcc::{Batch, DeleteOp, KeyRange, OpError, PutOp, RangeEnd, SCHEMA, SmallTree, Store};
use cairn_proto::authpb::{Permission, Role, User};
use std::{path::Path, sync::Arc};

fn new_db() -> Db {
    let mut options = Options::default();
    options.vfs = Arc::new(SimVfs::new());
    Db::create(Path::new("/store"), SCHEMA, InstallId(7), options).expect("a new store")
}

fn apply(store: &mut Store, index: u64, request: impl FnOnce(&mut Batch<'_>) -> Result<(), OpError>) {
    let mut batch = store.batch().expect("begins");
    request(&mut batch).expect("the request is right");
    batch.commit(index, 3).expect("commits");
}

/// Makes a store with random changes of forty keys. Some have a lease, and sometimes there is a compaction.
fn changed(seed: u64, requests: u64) -> Store {
    let (mut rng, mut store) = (SplitMix::new(seed), Store::open(new_db()).expect("opens"));
    apply(&mut store, 1, |batch| {
        for id in [5, 6] {
            let lease = StoredLease { id, ttl_s: 60, remaining_s: 7, granted_index: 9 };
            let (key, value) = lease_entry(lease);
            batch.small_put(SmallTree::Lease, &key, value)?;
        }
        let permission =
            Permission { perm_type: 2, key: b"a".to_vec().into(), range_end: b"c".to_vec().into() };
        let role = Role { name: b"writer".to_vec().into(), key_permission: vec![permission] };
        let user = User {
            name: b"ann".to_vec().into(),
            password: b"$2a$10$hash".to_vec().into(),
            roles: vec!["writer".into()],
            options: None,
        };
        for record in [state_record(true, 12), user_record(&user), role_record(&role)] {
            batch.small_put(SmallTree::Auth, &record.key, record.value.unwrap_or_default())?;
        }
        Ok(())
    });
    for index in 2..requests {
        let key = Bytes::from(format!("key-{:02}", rng.below(40)));
        let revision = store.revision().expect("reads");
        apply(&mut store, index, |batch| match rng.below(20) {
            0 if revision > 4 => match batch.compact(revision - rng.below(3) as i64) {
                Ok(()) | Err(OpError::Compacted) => Ok(()),
                Err(error) => Err(error),
            },
            1..6 => {
                let end = if rng.one_in(4) { RangeEnd::FromKey } else { RangeEnd::Single };
                batch.delete_range(&DeleteOp { keys: KeyRange { key, end }, prev_kv: false }).map(drop)
            }
            _ => {
                let value = Some(Bytes::from(vec![b'v'; rng.index(700)]));
                let lease = Some([0, 5, 6][rng.index(3)]);
                batch.put(&PutOp { key, value, lease, prev_kv: false }, &|_| true).map(drop)
            }
        });
    }
    store
}

fn image_of(store: &Store) -> Vec<u8> {
    let stored = store.reader().stored().expect("reads");
    let image = DatabaseImage::of(stored, Version::new(3, 7), Box::new(|| true)).expect("a layout");
    let mut file = Vec::new();
    image.write(&mut file).expect("writes");
    assert_eq!(file.len() as u64, image.bytes());
    file
}

fn load(file: &[u8]) -> Store {
    let db = new_db();
    let source = EtcdDatabase::open(file).expect("a database of etcd");
    source.load(&db, &mut |db, _| db.checkpoint().map(drop)).expect("loads");
    Store::open(db).expect("opens")
}

// rule: BK-1, BK-3, BM-4, BB-10, BB-12, IM-2
#[test]
fn a_store_that_went_through_etcds_database_gives_the_same_hash_at_every_revision() {
    for seed in 0..12 {
        let store = changed(seed, 300);
        let back = load(&image_of(&store));
        let (was, is) = (store.reader(), back.reader());
        let (revision, compact) =
            (store.revision().expect("reads"), store.compact_revision().expect("reads"));
        assert_eq!(
            (back.revision().expect("reads"), back.compact_revision().expect("reads")),
            (revision, compact)
        );
        for at in compact.max(1)..=revision {
            let (was, is) = (was.hash_kv_uncached(at), is.hash_kv_uncached(at));
            assert_eq!(is.expect("hashes").hash, was.expect("hashes").hash, "seed {seed}, revision {at}");
        }
        assert_eq!(is.keys_of_lease(5).expect("reads"), was.keys_of_lease(5).expect("reads"));
        let leases = is.small_scan(SmallTree::Lease).expect("reads");
        let first = stored_lease(&leases[0].1).expect("a lease");
        assert_eq!((leases.len(), first.id, first.ttl_s, first.remaining_s), (2, 5, 60, 0));
        let auth = stored_auth(is.small_scan(SmallTree::Auth).expect("reads")).expect("users");
        assert_eq!(
            (auth.enabled(), auth.revision(), auth.users().count(), auth.roles().count()),
            (true, 12, 1, 1)
        );
    }
}

/// With its default flags, etcd would give a lease the stored remaining time at every renewal.
// rule: BB-10
#[test]
fn a_lease_goes_back_to_etcd_without_its_remaining_time() {
    let (id, whole, aged) = (5_i64.to_be_bytes(), [0x08, 5, 0x10, 60], [0x08, 5, 0x10, 60, 0x18, 7]);
    let record = |file: &[u8]| {
        let database = Database::open(file).expect("sound");
        database.bucket(b"lease").expect("sound").expect("leases").get(&id).expect("sound")
    };
    assert_eq!(record(&image_of(&changed(1, 10))), Some(whole.to_vec()));
    let fill = |pairs: &mut cairn_etcd::bbolt::PairSink<'_>| {
        pairs.bucket(b"lease").and_then(|()| pairs.pair(&id, &aged))
    };
    let (mut old, mut converted) = (Vec::new(), Vec::new());
    cairn_etcd::bbolt::Layout::measure(fill).and_then(|layout| layout.write(&mut old, fill)).expect("writes");
    cairn_etcd::convert(&old[..], Version::new(3, 7), &mut converted).expect("converts");
    assert_eq!(record(&converted), Some(whole.to_vec()));
}

/// The test makes a database as `etcdutl snapshot restore --bump-revision --mark-compacted` leaves it.
// rule: EX-5, BK-4
#[test]
fn a_database_whose_compaction_did_not_end_is_loaded_as_after_its_end() {
    let store = changed(77, 200);
    let file = image_of(&store);
    let database = Database::open(&file[..]).expect("sound");
    let last = store.revision().expect("reads") + 1_000;
    let raised = [&last.to_be_bytes()[..], b"_", &[0; 8]].concat();
    let copy = |pairs: &mut cairn_etcd::bbolt::PairSink<'_>| {
        for name in database.buckets().expect("sound") {
            pairs.bucket(&name)?;
            let bucket = database.bucket(&name).expect("sound").expect("listed");
            let mut cursor = bucket.cursor();
            while let Some((key, value)) = cursor.next().expect("sound") {
                pairs.pair(key, if key == b"scheduledCompactRev" { &raised } else { value })?;
            }
            if name == b"key" {
                pairs.pair(&raised, b"")?;
            }
        }
        Ok::<_, cairn_etcd::bbolt::WriteError>(())
    };
    let mut raised_file = Vec::new();
    let layout = cairn_etcd::bbolt::Layout::measure(copy).expect("in order");
    layout.write(&mut raised_file, copy).expect("writes");
    let back = load(&raised_file);
    assert_eq!((back.revision().expect("reads"), back.compact_revision().expect("reads")), (last, last));
    let keys = |store: &Store| store.reader().keys().expect("reads");
    assert_eq!(keys(&back), keys(&store));
    let pair = |store: &Store| store.reader().get_at(b"key-07", store.revision().expect("reads"));
    assert_eq!(pair(&back).expect("reads"), pair(&store).expect("reads"));
}

#[test]
fn an_image_shows_one_moment_while_keys_leases_and_the_compact_revision_change() {
    let mut store = changed(3, 300);
    let before = image_of(&store);
    let stored = store.reader().stored().expect("reads");
    let image = DatabaseImage::of(stored, Version::new(3, 7), Box::new(|| true)).expect("a layout");
    // More changes of each key than its cell in the index remembers.
    for round in 0..100 {
        apply(&mut store, 300 + round, |batch| {
            for n in 0..40 {
                let (key, value) = (format!("key-{n:02}").into(), Some(Bytes::new()));
                batch.put(&PutOp { key, value, lease: Some(0), prev_kv: false }, &|_| true)?;
            }
            batch.small_delete(SmallTree::Lease, &5_i64.to_be_bytes())?;
            if round == 90 { batch.compact(batch.revision()) } else { Ok(()) }
        });
    }
    let mut file = Vec::new();
    image.write(&mut file).expect("writes");
    assert!(file == before, "the image has changed");
}

/// A full run has more such records than an image remembers at once.
#[test]
fn an_image_leaves_out_the_records_that_wait_for_their_purge() {
    let full = std::env::var_os("CAIRN_FULL").is_some_and(|value| value == "1");
    let mut store = Store::open(new_db()).expect("opens");
    for round in 1..=if full { 51 } else { 2 } {
        apply(&mut store, round, |batch| {
            for n in 0..10_100 {
                let (key, value) = (format!("{n}").into(), Some(Bytes::new()));
                batch.put(&PutOp { key, value, lease: Some(0), prev_kv: false }, &|_| true)?;
            }
            batch.compact(batch.revision())
        });
    }
    let file = image_of(&store);
    let loaded = EtcdDatabase::open(&file[..]).and_then(|source| source.load(&new_db(), &mut |_, _| Ok(())));
    assert_eq!(loaded.expect("loads").changes, 10_100);
}

#[test]
fn the_layout_of_an_image_fits_compressed_pairs_and_tombstones() {
    let image_with = |compress_values| {
        let mut options = Options::default();
        options.vfs = Arc::new(SimVfs::new());
        options.compress_values = compress_values;
        options.dictionary_sample_bytes = 16 << 10;
        let db = Db::create(Path::new("/store"), SCHEMA, InstallId(7), options).expect("a new store");
        let mut store = Store::open(db.clone()).expect("opens");
        let mut rng = SplitMix::new(1);
        for index in 1..3000 {
            let key = Bytes::from(format!("{:02}{}", rng.below(40), "/long".repeat(100)));
            apply(&mut store, index, |batch| match index {
                1500 => batch.compact(batch.revision() - 20),
                _ if rng.one_in(3) => {
                    let keys = KeyRange { key, end: RangeEnd::Single };
                    batch.delete_range(&DeleteOp { keys, prev_kv: false }).map(drop)
                }
                _ => {
                    let value = Some(Bytes::from(vec![b'v'; rng.index(9000)]));
                    batch.put(&PutOp { key, value, lease: Some(0), prev_kv: false }, &|_| true).map(drop)
                }
            });
            if index % 700 == 0 {
                db.checkpoint().expect("is written");
            }
        }
        assert_eq!(db.view().saved_bytes().expect("reads") > 0, compress_values);
        let mut sizes = Vec::new();
        let stored = store.reader().stored().expect("reads");
        let note = |size| {
            sizes.push(size);
            Ok::<_, OpError>(())
        };
        stored.kept_sizes(note).expect("reads");
        (sizes, image_of(&store))
    };
    let [(sizes, image), (plain_sizes, plain_image)] = [true, false].map(image_with);
    assert_eq!(sizes, plain_sizes);
    assert!(image == plain_image, "compression does not change the image");
}

// rule: WA-4, WA-6, WD-2
#[test]
fn etcds_log_gives_the_last_entry_of_each_index_and_never_skips_one() {
    let (entry, mut checksum) = (|index, term| etcd_log::entry(index, term, Bytes::new()), 99);
    let [a, b, c] = [
        vec![entry(5, 1), entry(6, 1), entry(7, 1), entry(8, 1)],
        vec![entry(7, 2), etcd_log::commit(6)],
        vec![etcd_log::commit(8)],
    ]
    .map(|records| etcd_log::segment([etcd_log::head(), records].concat(), &mut checksum));
    let read = |after, segments: &[&[u8]]| {
        let mut reader = LogReader::after(after);
        let read = segments.iter().try_for_each(|segment| reader.segment(*segment, false));
        match read.and_then(|()| reader.finish()) {
            Ok(tail) => {
                format!("{:?}", Vec::from_iter(tail.entries.iter().map(|entry| (entry.index, entry.term))))
            }
            Err(error) => error.to_string(),
        }
    };
    assert_eq!(read(5, &[&a, &b]), "[(6, 1), (7, 2)]");
    assert_eq!(read(7, &[&a, &b]), "[]");
    for after in [5, 7] {
        let mut reader = LogReader::after(after);
        [&a, &b].into_iter().try_for_each(|segment| reader.segment(&segment[..], false)).expect("sound");
        assert_eq!(reader.last_entry(), (7, 2).into(), "the last entry, also if the database has it");
    }
    assert!(read(3, &[&a, &b]).starts_with("entry 4 is neither"));
    assert!(read(5, &[&a, &b, &c]).starts_with("entry 8 is neither"));
    assert!(read(5, &[&a, &c]).contains("offset 0 is damaged"));
    assert!(read(5, &[&a[..a.len() - 9], &b]).contains("is damaged"));
}
