// SPDX-License-Identifier: Apache-2.0
//! The fuzz targets of format 2: a dictionary with a compressed value, and a whole tree file that has both.
//!
//! Owns      the store that the inputs are made from.
//! Holds     the checksums of a file are corrected, so changed bytes reach zstd.
//! Never     writes to a store that it has opened.

use std::path::Path;

use bytes::Bytes;

use super::store::{DIR, FILE, expect_data_error, fix, options};
use super::{Target, pages, start};
use crate::commit::CommitMeta;
use crate::db::Db;
use crate::dictionaries::codec::{Decoder, Encoder};
use crate::error::Result;
use crate::options::Options;
use crate::random::SplitMix;
use crate::schema::{DICTIONARIES, InstallId, Schema, TreeDef, TreeKind};
use crate::sim::SimVfs;

const LOG: TreeDef = TreeDef { id: 1, name: "log", kind: TreeKind::Append, leaf_pages: 1, weight: |_, _| 1 };
const SCHEMA: Schema = &[LOG, DICTIONARIES];
const VALUES: u64 = 40;

/// The input is the length of a frame in one byte, the frame, and a dictionary.
pub(super) const VALUE: Target = Target {
    name: "compressed-value",
    run: decode,
    fix: |_| (),
    samples: || vec![frame_and_dictionary()],
    anchors: start,
};

pub(super) const OPEN_AND_READ: Target = Target {
    name: "open-and-read-compressed",
    run: |image| expect_data_error(open_and_read(image)).is_some(),
    fix: |image| fix(image),
    samples: || vec![image()],
    anchors: pages,
};

fn value(number: u64) -> Vec<u8> {
    let mut rng = SplitMix::new(number);
    (0..20).flat_map(|_| format!("{:016x}, ", crate::random::mix(rng.below(20))).into_bytes()).collect()
}

fn frame_and_dictionary() -> Vec<u8> {
    let values: Vec<Vec<u8>> = (0..VALUES).map(value).collect();
    let dictionary = zstd::dict::from_samples(&values, 1024).expect("enough values");
    let mut encoder = Encoder::new(&dictionary).expect("a dictionary");
    let frame = encoder.encode(&values[0]).expect("it shrinks");
    [&[u8::try_from(frame.len()).expect("a short frame")], frame, &dictionary].concat()
}

fn decode(input: &[u8]) -> bool {
    let Some((len, rest)) = input.split_first() else { return false };
    let Some((frame, dictionary)) = rest.split_at_checked(usize::from(*len)) else { return false };
    Decoder::new(dictionary).is_some_and(|decoder| decoder.decode(frame, &mut Vec::new()).is_ok())
}

fn image() -> Vec<u8> {
    let disk = SimVfs::new();
    let options = Options { compress_values: true, dictionary_sample_bytes: 8 << 10, ..options(&disk) };
    let db = Db::create(Path::new(DIR), SCHEMA, InstallId(7), options).expect("a new store");
    let mut txn = db.begin().expect("healthy");
    for number in 0..VALUES {
        txn.append(&LOG, u128::from(number).to_be_bytes(), Bytes::from(value(number)));
    }
    txn.commit(CommitMeta::default(), 1).expect("commits");
    db.checkpoint().expect("makes a checkpoint");
    assert_eq!(db.stats().dictionaries, 1);
    disk.contents(Path::new(FILE)).expect("is there")
}

fn open_and_read(image: &[u8]) -> Result<()> {
    let disk = SimVfs::new();
    disk.stop_recording();
    disk.plant(Path::new(FILE), image);
    let (db, _) = Db::open(Path::new(DIR), SCHEMA, options(&disk))?;
    let view = db.view();
    for number in 0..VALUES {
        view.get(&LOG, &u128::from(number).to_be_bytes())?;
    }
    db.verify().map(drop)
}
