// SPDX-License-Identifier: Apache-2.0
//! `backup verify`: restores a point into a temporary store, and compares that with the cluster.
//!
//! Owns      the comparison, and its exit status.
//! Holds     status 0 means that every object of the point is sound and, unless `--offline` is given, that the store
//!           has the cluster's `HashKV`.
//! Never     leaves its store behind, unless it is killed.

use crate::{
    archive::{
        point::RestorePoint,
        reader::{BackupReader, ReadError},
        rebuild::rebuild,
    },
    commands::Invocation,
    connect::Client,
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagSpec, switch, text},
    interrupt::until_signal,
    json::Object,
    moment::Moment,
    report::EventReporter,
    source,
};
use cairn_engine_tool::tasks::StoreBuilder;
use cairn_insight::text::counted;
use cairn_proto::{errors, etcdserverpb::HashKvResponse};
use std::path::{Path, PathBuf};

pub const FLAGS: &[FlagSpec] = &[
    text("to", "", "Verify: the revision or time to restore (default: the newest)"),
    switch("offline", "Verify: do not compare with a cluster"),
    text("work-dir", "", "Verify: where the restored store lies meanwhile (default: TMPDIR)"),
];

struct Verification {
    revision: i64,
    keys: u64,
    hash: u32,
    /// The cluster's hash, or why there is none.
    expected: Result<u32, &'static str>,
}

pub async fn run(call: &Invocation, address: &str) -> Outcome {
    let (report, goal) = (EventReporter::new(&call.values)?, Moment::of_flag(&call.values, "to")?);
    let parent = call.values.explicit("work-dir").map_or_else(std::env::temp_dir, PathBuf::from);
    let work_dir = tempfile::Builder::new().prefix("cairn-verify-").tempdir_in(&parent);
    let work_dir = work_dir.map_err(|error| Failure::from(error).at(parent.display()))?;
    let is_offline = call.values.switch("offline");
    let (Verification { revision, keys, hash, expected }, faults) = until_signal(async {
        let advice = "name the cluster to compare with, or give --offline";
        let client = if is_offline {
            None
        } else {
            Some(call.client().await.map_err(|failure| failure.and_line(advice))?)
        };
        let mut reader = BackupReader::open(address, &call.values, goal).await?;
        let verified = reader
            .with_point(async |reader, point| verify(reader, &point, client.as_ref(), work_dir.path()).await);
        Ok((verified.await?, reader.faults.len()))
    })
    .await?;
    let restored = format!("revision {revision} restores with {} and the hash {hash}", counted(keys, "key"));
    let (verdict, sentence, code) = match expected {
        Ok(expected) if expected != hash => {
            ("different", format!("{restored}, but the cluster has {expected}"), Some(FailureCode::Different))
        }
        Ok(_) => ("equal", format!("{restored}, as in the cluster"), None),
        Err(reason) => {
            ("uncompared", format!("{restored}; {reason}"), (!is_offline).then_some(FailureCode::Warning))
        }
    };
    let fields = Object::new()
        .field("revision", revision)
        .field("keys", keys)
        .field("hash", hash)
        .field("faulty_objects", faults);
    report.event(verdict, fields, &sentence)?;
    match if faults > 0 { Some(FailureCode::Different) } else { code } {
        Some(code) => Err(Failure::new(code, "")),
        None => Ok(()),
    }
}

async fn verify(
    reader: &BackupReader,
    point: &RestorePoint,
    client: Option<&Client>,
    work_dir: &Path,
) -> Result<Verification, ReadError> {
    let expected = match client {
        Some(client) => cluster_hash(client, reader, point).await?,
        None => Err("no cluster was compared"),
    };
    // A hash depends on the compact revision, so the store gets that of the cluster.
    let compact = expected.as_ref().map_or(point.revision, |expected| expected.compact_revision);
    let rebuilt =
        rebuild(reader, point, compact, StoreBuilder::new(&work_dir.join("store"), None, compact)?).await?;
    let hash = tokio::task::spawn_blocking(move || rebuilt.store.hash()).await??.hash;
    Ok(Verification {
        revision: point.revision,
        keys: rebuilt.keys,
        hash,
        expected: expected.map(|expected| expected.hash),
    })
}

async fn cluster_hash(
    client: &Client,
    reader: &BackupReader,
    point: &RestorePoint,
) -> Outcome<Result<HashKvResponse, &'static str>> {
    const COMPACTED: &str = "the cluster has compacted it, so nothing was compared";
    let now = client.now().await?;
    if now.cluster_id != reader.line.cluster_id || now.revision < point.revision {
        return Ok(Err("the cluster has another history, so nothing was compared"));
    }
    let mut response = source::hash(client, point.revision).await;
    // At its compact revision a member answers with the hash from before that compaction.
    if response.as_ref().is_ok_and(|hash| hash.compact_revision < point.base_compact_revision) {
        response = source::hash(client, 0).await;
    }
    match response {
        Err(failure) if failure.is(errors::COMPACTED) => Ok(Err(COMPACTED)),
        response => {
            response.map(|hash| if hash.hash_revision == point.revision { Ok(hash) } else { Err(COMPACTED) })
        }
    }
}
