// SPDX-License-Identifier: Apache-2.0
//! Writes the database of a stopped etcd again: without free pages, and for another version.
//!
//! Owns      the record of the storage version (UT-6). The versions 3.5 to 3.7 differ in nothing else.
//! Holds     the new file has the owner and mode of the old one, and replaces it only once it is durable.
//! Never     changes another record, or the WAL.

use crate::{
    failure::{Failure, Outcome},
    image::PartialFile,
};
use cairn_core::Version;
use cairn_etcd::{
    ConvertError, EtcdDatabase,
    bbolt::{Database, Layout, PairSink},
};
use std::{
    fs::File,
    io::{BufWriter, Write as _},
    os::unix::fs::{MetadataExt as _, fchown},
    path::Path,
};

/// The last version whose databases do not name it.
pub(crate) const UNNAMED: Version = Version::new(3, 5);
const RECORD: &[u8] = b"storageVersion";

pub(super) fn version(path: &Path) -> Outcome<Version> {
    if let Some(version) = EtcdDatabase::open(File::open(path)?)?.storage_version() {
        return Ok(version);
    }
    let term = Database::open(File::open(path)?)
        .and_then(|database| database.bucket(b"meta")?.map_or(Ok(None), |meta| meta.get(b"term")));
    let term = term.map_err(|error| Failure::error(error.to_string()))?;
    term.map(|_| UNNAMED)
        .ok_or_else(|| Failure::error("missing term information: start etcd 3.5 on it first"))
}

pub(super) fn rewrite(path: &Path, version: Option<Version>) -> Outcome {
    let old = File::open(path)?;
    let part = PartialFile::begin(path)?;
    let metadata = old.metadata()?;
    fchown(&part.file, Some(metadata.uid()), Some(metadata.gid()))?;
    part.file.set_permissions(metadata.permissions())?;
    let mut out = BufWriter::new(part.file.try_clone()?);
    let fill = |pairs: &mut PairSink<'_>| copy(&old, version, pairs);
    let written = Layout::measure(fill).and_then(|layout| layout.write(&mut out, fill));
    written.map_err(|error| Failure::error(error.to_string()).at(path.display()))?;
    out.flush()?;
    part.finish(path)
}

fn copy(file: &File, version: Option<Version>, pairs: &mut PairSink<'_>) -> Result<(), ConvertError> {
    let database = Database::open(file)?;
    for name in database.buckets()? {
        let Some(bucket) = database.bucket(&name)? else { continue };
        pairs.bucket(&name)?;
        let version = if name == b"meta" { version } else { None };
        let mut record = version.filter(|version| *version > UNNAMED).map(|version| version.to_string());
        let mut cursor = bucket.cursor();
        loop {
            let pair = cursor.next()?;
            let is_place_of_record = pair.is_none_or(|(key, _)| key >= RECORD);
            if is_place_of_record && let Some(text) = &record {
                pairs.pair(RECORD, text.as_bytes())?;
                record = None;
            }
            match pair {
                None => break,
                Some((RECORD, _)) if version.is_some() => {}
                Some((key, value)) => pairs.pair(key, value)?,
            }
        }
    }
    Ok(())
}
