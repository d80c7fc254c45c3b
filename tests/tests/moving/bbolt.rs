// SPDX-License-Identifier: Apache-2.0
//! The real bbolt checks the files of Cairn's writer, deletes from them, and commits.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;

use cairn_etcd::bbolt::{Layout, PairSink};
use cairn_tests::{scale, tools};

use crate::moving::support::must;

/// The length of a revision, the key of etcd's history, and how many such keys a branch has room for.
const REVISION_BYTES: usize = 17;
const FAN_OUT: usize = 123;

/// Writes a bucket with this many leaves. A leaf has two pairs if the keys are short enough. Deleting one of them
/// makes bbolt merge the leaf with its neighbour.
fn write(path: &Path, key_bytes: usize, leaves: usize) {
    let pairs_in_leaf = if key_bytes <= 2_000 { 2 } else { 1 };
    let value = vec![7; 2_000_usize.saturating_sub(key_bytes)];
    let fill = |pairs: &mut PairSink<'_>| {
        pairs.bucket(b"empty")?;
        pairs.bucket(b"key")?;
        (0..leaves * pairs_in_leaf)
            .try_for_each(|n| pairs.pair(format!("{n:0key_bytes$}").as_bytes(), &value))
    };
    let mut out = BufWriter::new(File::create(path).expect("ours"));
    Layout::measure(fill).and_then(|layout| layout.write(&mut out, fill)).expect("in order");
    out.flush().expect("ours");
}

fn check(checker: &Path, key_bytes: usize, counts: impl IntoIterator<Item = usize>) {
    let dir = tempfile::tempdir().expect("a directory");
    for leaves in counts {
        let path = dir.path().join(format!("{leaves}-leaves-with-keys-of-{key_bytes}-bytes"));
        write(&path, key_bytes, leaves);
        assert_eq!(must(checker, &path.display().to_string()), "1 files passed\n");
        fs::remove_file(path).expect("ours");
    }
}

#[test]
fn bbolt_deletes_from_leaves_of_several_pages() {
    let Some(checker) = tools::fixture("bbolt") else { return };
    let dir = tempfile::tempdir().expect("a directory");
    for count in [1, 2, 11, 300] {
        let fill = |pairs: &mut PairSink<'_>| {
            pairs.bucket(b"empty")?;
            pairs.packed_bucket(b"key")?;
            let sizes = [4_200, 4_200, 50, 2_100, 4_200, 30_000, 70_000].into_iter().cycle();
            (0..count)
                .zip(sizes)
                .try_for_each(|(n, bytes)| pairs.pair(format!("{n:017}").as_bytes(), &vec![7; bytes]))
        };
        let path = dir.path().join(format!("{count}-pairs"));
        let mut out = File::create(&path).expect("ours");
        Layout::measure(fill).and_then(|layout| layout.write(&mut out, fill)).expect("in order");
        assert_eq!(must(&checker, &path.display().to_string()), "1 files passed\n");
    }
}

#[test]
fn bbolt_deletes_from_a_tree_of_any_number_of_leaves() {
    let Some(checker) = tools::fixture("bbolt") else { return };
    // Long keys make the fan-out small. Each row goes on until three levels of branches are full and a fourth begins.
    for (key_bytes, fan_out) in [(5_000, 2_usize), (2_000, 2), (1_300, 3), (1_000, 4)] {
        check(&checker, key_bytes, 0..=fan_out.pow(3) + fan_out.pow(2) + fan_out + 2);
    }
    let around = |leaves: usize| leaves - 1..=leaves + 3;
    check(&checker, REVISION_BYTES, [FAN_OUT, 2 * FAN_OUT].into_iter().flat_map(around));
    if scale::is_full() {
        check(&checker, REVISION_BYTES, 0..=4 * FAN_OUT);
        check(
            &checker,
            REVISION_BYTES,
            [FAN_OUT * FAN_OUT, FAN_OUT * (FAN_OUT + 1)].into_iter().flat_map(around),
        );
    }
}
