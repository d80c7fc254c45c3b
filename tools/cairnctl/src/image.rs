// SPDX-License-Identifier: Apache-2.0
//! Snapshots in etcd's format, as files: fetches, converts and reads them.
//!
//! Owns      the checksum of a file that is written, and the stats of `snapshot status`.
//! Holds     a snapshot has its name once it is whole and durable, and not before.
//! Never     makes a data directory.

mod part;

pub(crate) use cairn_engine::io::parent_of as dir_of;
pub(crate) use part::{PartialFile, guarded};

use crate::{
    connect::{Client, LONG_CALL_TIMEOUT},
    failure::{Failure, FailureCode, Outcome},
};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_core::Version;
use cairn_engine_tool::tasks::{SnapshotError, SnapshotFile};
use cairn_etcd::{self, EtcdDatabase, bbolt::Database};
use cairn_mvcc::KvRef;
use cairn_proto::{errors, etcdserverpb as pb};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufWriter, Read as _, Seek as _, Write as _},
    path::Path,
};
use tonic::Response;

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Failure {
        Failure::error(error.to_string())
    }
}

fn failed(what: &str, error: &dyn std::error::Error) -> Failure {
    Failure::new(FailureCode::Interrupted, format!("{what} ({error})"))
}

/// Returns once the member has every acknowledged write, so that its next snapshot has them too.
///
/// # Errors
/// At once if the member knows no leader.
pub(crate) async fn catch_up(client: &Client) -> Outcome<pb::ResponseHeader> {
    let status = client.soon(client.maintenance().status(pb::StatusRequest {})).await?;
    if status.leader == 0 {
        return Err(Failure::transient("the member has no leader"));
    }
    client.now().await
}

/// Adds the command that accepts a stale snapshot to a failure of [`catch_up`].
pub(crate) fn offer_stale_snapshot(failure: Failure) -> Failure {
    let refusals = [errors::AUTH_FAILED, errors::PERMISSION_DENIED, errors::USER_EMPTY];
    if refusals.into_iter().any(|error| failure.is(error)) {
        return failure;
    }
    failure.and_line(
        "its snapshot may lack acknowledged writes: ask another member, or accept that with\n  \
         cairnctl snapshot save FILE --consistency=s --endpoints=MEMBER",
    )
}

/// Writes a member's snapshot to a file, and compares it with its checksum. Returns the version that the member names.
pub(crate) async fn fetch(client: &Client, mut file: &File) -> Outcome<String> {
    // The member reads its whole store once before the first message.
    let begin = async {
        let mut stream = client.maintenance().snapshot(pb::SnapshotRequest {}).await?.into_inner();
        Ok(Response::new((stream.message().await?, stream)))
    };
    let (mut next, mut stream) = client.with_long_timeout().after_whole_store(begin).await?;
    let mut hash = Sha256::new();
    let mut last = pb::SnapshotResponse::default();
    let mut progress = None;
    let silent = |_| Failure::transient("the member stopped sending its snapshot");
    while let Some(message) = next {
        // Only the next message tells that this one was not the checksum.
        hash.update(&last.blob);
        last = message;
        file.write_all(&last.blob).map_err(|error| failed("could not write snapshot", &error))?;
        let begin = || Progress::new("fetching", ProgressUnit::Bytes, last.remaining_bytes);
        progress.get_or_insert_with(begin).tick(last.blob.len() as u64);
        next = tokio::time::timeout(LONG_CALL_TIMEOUT, stream.message()).await.map_err(silent)??;
    }
    if last.blob != hash.finalize()[..] {
        let reason = "the checksum at its end does not fit: it came incomplete or damaged, save it again";
        return Err(Failure::transient(reason));
    }
    Ok(last.version)
}

/// Writes a snapshot again for an older etcd, with a new checksum.
pub(crate) fn convert(from: &File, version: Version, to: &File) -> Outcome {
    let mut out = BufWriter::new(to);
    cairn_etcd::convert(from, version, &mut out).map_err(|error| Failure::error(error.to_string()))?;
    out.flush()?;
    append_checksum(to)
}

/// Turns a database into a snapshot.
pub(crate) fn append_checksum(mut file: &File) -> Outcome {
    let mut hash = Sha256::new();
    file.rewind()?;
    io::copy(&mut file, &mut hash)?;
    Ok(file.write_all(&hash.finalize())?)
}

/// Compares a snapshot with the checksum at its end, and refuses it in the words of `etcdutl`.
pub(crate) fn check_sum(path: &Path) -> Outcome {
    const SECTOR_BYTES: u64 = 512;
    let mut file = File::open(path)?;
    let mut hash = Sha256::new();
    let mut expected = [0; 32];
    let bytes = file.metadata()?.len();
    if bytes % SECTOR_BYTES != expected.len() as u64 {
        return Err(Failure::error("snapshot missing hash but --skip-hash-check=false"));
    }
    io::copy(&mut (&file).take(bytes - expected.len() as u64), &mut hash)?;
    file.read_exact(&mut expected)?;
    let [expected, got] = [expected, hash.finalize().into()].map(|sum| format!("{sum:?}").replace(',', ""));
    if expected == got {
        Ok(())
    } else {
        Err(Failure::error(format!("expected sha256 {expected}, got {got}")))
    }
}

/// What `snapshot status` reports (EX-3).
#[derive(Default)]
pub(crate) struct SnapshotStatus {
    pub hash: u32,
    pub revision: i64,
    pub keys: usize,
    pub bytes: u64,
    pub version: String,
}

pub(crate) fn inspect(path: &Path) -> Outcome<SnapshotStatus> {
    let wrong = |error: &dyn std::error::Error| {
        Failure::new(FailureCode::Error, format!("{}: {error}", path.display()))
    };
    if matches!(path.try_exists(), Ok(false)) {
        return Err(Failure::new(
            FailureCode::Error,
            format!("stat {}: no such file or directory", path.display()),
        ));
    }
    let file = SnapshotFile::open(path, &std::env::temp_dir())?.into_file();
    let source = EtcdDatabase::open(&file).map_err(|error| wrong(&error))?;
    let version = source.storage_version().map(|version| version.to_string()).unwrap_or_default();
    let database = Database::open(&file).map_err(|error| wrong(&error))?;
    let mut status = SnapshotStatus { bytes: database.bytes(), version, ..SnapshotStatus::default() };
    let mut live = BTreeSet::new();
    for name in database.buckets().map_err(|error| wrong(&error))? {
        status.hash = crc32c::crc32c_append(status.hash, &name);
        let Some(bucket) = database.bucket(&name).map_err(|error| wrong(&error))? else { continue };
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next().map_err(|error| wrong(&error))? {
            status.hash = crc32c::crc32c_append(crc32c::crc32c_append(status.hash, key), value);
            if name == b"key" {
                let main = key.first_chunk().map_or(0, |main| i64::from_be_bytes(*main));
                status.revision = main;
                let Some(kv) = KvRef::decode(value) else { continue };
                // The key of a deletion has one letter more.
                if key.len() > 17 {
                    live.remove(kv.key)
                } else {
                    live.insert(kv.key.to_vec())
                };
            }
        }
    }
    status.keys = live.len();
    Ok(status)
}
