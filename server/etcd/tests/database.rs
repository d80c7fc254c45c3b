// SPDX-License-Identifier: Apache-2.0
//! What is written can be read, in order and whole, and damage is named.

use cairn_etcd::bbolt::{Database, Layout, PAGE_BYTES, PairSink, ReadError, WriteError};
use proptest::prelude::*;
use std::collections::BTreeMap;

type Bytes = Vec<u8>;
type Content = BTreeMap<Bytes, BTreeMap<Bytes, Bytes>>;

fn fill(content: &Content) -> impl Fn(&mut PairSink<'_>) -> Result<(), WriteError> + '_ {
    move |pairs| {
        for (name, bucket) in content {
            pairs.bucket(name)?;
            for (key, value) in bucket {
                pairs.pair(key, value)?;
            }
        }
        Ok(())
    }
}

fn write(content: &Content) -> Bytes {
    let layout = Layout::measure(fill(content)).expect("the content is in order");
    let mut file = Vec::new();
    layout.write(&mut file, fill(content)).expect("memory takes everything");
    assert_eq!(file.len() as u64, layout.bytes(), "the size is known before the first byte");
    file
}

fn read(file: &[u8]) -> Result<Content, ReadError> {
    let database = Database::open(file)?;
    let mut content = Content::new();
    for name in database.buckets()? {
        let bucket = database.bucket(&name)?.expect("it was listed");
        let mut pairs = BTreeMap::new();
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next()? {
            pairs.insert(key.to_vec(), value.to_vec());
        }
        content.insert(name, pairs);
    }
    Ok(content)
}

fn numbered(count: u32, value_bytes: usize) -> BTreeMap<Bytes, Bytes> {
    (0..count).map(|n| (n.to_be_bytes().to_vec(), vec![n as u8; value_bytes])).collect()
}

#[test]
fn a_database_of_every_size_is_read_as_it_was_written() {
    for (count, value_bytes) in [(0, 0), (1, 0), (1, 100_000), (300, 8), (60_000, 20), (40, 5_000)] {
        let content = Content::from([
            (b"a".to_vec(), numbered(count, value_bytes)),
            (b"empty".to_vec(), BTreeMap::new()),
            (b"z".to_vec(), numbered(3, 1)),
        ]);
        let file = write(&content);
        assert_eq!(read(&file).expect("it is sound"), content, "{count} pairs of {value_bytes} bytes");
        // etcd appends a checksum to its snapshots.
        assert!(read(&[&file[..], &[7; 32]].concat()).is_ok());
    }
}

#[test]
fn a_packed_bucket_wastes_a_sixteenth_of_its_leaves_at_most() {
    for value_bytes in [10, 700, 2_100, 4_096, 4_200, 9_000, 60_000, 70_000] {
        let count = 2_000_000 / value_bytes;
        let bucket = numbered(count as u32, value_bytes);
        let fill = |pairs: &mut PairSink<'_>| {
            pairs.packed_bucket(b"n")?;
            bucket.iter().try_for_each(|(key, value)| pairs.pair(key, value))
        };
        let mut file = Vec::new();
        Layout::measure(fill).and_then(|layout| layout.write(&mut file, fill)).expect("in order");
        // An element and a key take 20 bytes. Branches and the first pages take the rest.
        let bound = count * (value_bytes + 20) * 16 / 15 + 12 * PAGE_BYTES;
        assert!(file.len() <= bound, "{} bytes for values of {value_bytes}", file.len());
        assert!(read(&file).expect("it is sound") == Content::from([(b"n".to_vec(), bucket)]));
    }
}

#[test]
fn a_key_is_found_without_a_walk() {
    let file = write(&Content::from([(b"n".to_vec(), numbered(50_000, 4))]));
    let database = Database::open(&file[..]).expect("it is sound");
    let bucket = database.bucket(b"n").expect("it is sound").expect("there is one");
    assert_eq!(bucket.get(&40_000u32.to_be_bytes()).expect("it is sound"), Some(vec![40_000u32 as u8; 4]));
    assert_eq!(bucket.get(b"no such key").expect("it is sound"), None);
    assert_eq!(bucket.last_key().expect("it is sound"), Some(49_999u32.to_be_bytes().to_vec()));
    let mut cursor = bucket.cursor();
    cursor.seek(&[0, 0, 100, 0, 1]).expect("it is sound");
    let next = cursor.next().expect("it is sound").map(|(key, _)| key.to_vec());
    assert_eq!(next, Some(25_601u32.to_be_bytes().to_vec()), "the first key behind the one that is missing");
    assert!(database.bucket(b"m").expect("it is sound").is_none());
}

#[test]
fn a_file_that_was_cut_off_or_is_no_database_is_named_as_such() {
    let file = write(&Content::from([(b"n".to_vec(), numbered(2_000, 50))]));
    let pages = file.len() / PAGE_BYTES;
    let error = read(&file[..file.len() - 1]).expect_err("a page is missing").to_string();
    assert_eq!(
        error,
        format!("the database has {pages} pages, but the file ends after {}: it was cut off", pages - 1)
    );
    for other in [&b""[..], b"hello", &[0; 10_000]] {
        let error = read(other).expect_err("no database").to_string();
        assert_eq!(error, "not a bbolt database, or both of its meta pages are damaged");
    }
    let mut torn = file.clone();
    torn[40] ^= 1;
    assert!(read(&torn).is_ok(), "the second meta page counts if the first is damaged");
}

#[test]
fn pages_that_name_each_other_in_a_circle_end_the_walk() {
    let file = write(&Content::from([(b"n".to_vec(), numbered(60_000, 8))]));
    let pages = file.len() / PAGE_BYTES;
    let branches: Vec<usize> = (3..pages).filter(|page| file[page * PAGE_BYTES + 8] == 1).collect();
    assert!(branches.len() > 2);
    for branch in branches {
        let mut circle = file.clone();
        // The second child of the branch is the branch itself.
        let child = branch * PAGE_BYTES + 16 + 16 + 8;
        circle[child..child + 8].copy_from_slice(&(branch as u64).to_le_bytes());
        let error = read(&circle).expect_err("the walk ends").to_string();
        assert!(error.contains("is damaged"), "{error}");
    }
}

#[test]
fn content_out_of_order_or_changed_meanwhile_is_refused() {
    let wrong = |pairs: &mut PairSink<'_>| {
        pairs.bucket(b"b")?;
        pairs.pair(b"2", b"")?;
        pairs.pair(b"1", b"")
    };
    assert!(matches!(Layout::measure(wrong), Err(WriteError::OutOfOrder { .. })));
    let before = Content::from([(b"b".to_vec(), numbered(10, 10))]);
    let after = Content::from([(b"b".to_vec(), numbered(1_000, 10))]);
    let layout = Layout::measure(fill(&before)).expect("in order");
    assert!(matches!(layout.write(&mut Vec::new(), fill(&after)), Err(WriteError::Changed)));
}

#[test]
fn an_empty_key_or_name_is_refused_because_bbolt_panics_on_it() {
    let empty_key = Content::from([(b"b".to_vec(), BTreeMap::from([(Vec::new(), Vec::new())]))]);
    let empty_name = Content::from([(Vec::new(), numbered(1, 1))]);
    for content in [empty_key, empty_name] {
        let error = Layout::measure(fill(&content)).expect_err("it is refused").to_string();
        assert_eq!(error, "write the database: bbolt allows no empty key");
    }
}

fn contents() -> impl Strategy<Value = Content> {
    let bytes = |most| prop::collection::vec(any::<u8>(), 0..most);
    let name = |most| prop::collection::vec(any::<u8>(), 1..most);
    let key = prop_oneof![name(12), prop::collection::vec(0..3u8, 3_000..6_000)];
    let bucket = prop::collection::btree_map(key, bytes(3_000), 0..60);
    prop::collection::btree_map(name(9), bucket, 0..5)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn any_content_is_read_as_it_was_written(content in contents()) {
        prop_assert_eq!(read(&write(&content)).expect("it is sound"), content);
    }
}
