// SPDX-License-Identifier: Apache-2.0
//! Rewrites an etcd database for an older etcd.
//!
//! Owns      the records in which the storage versions 3.4 to 3.7 differ (BM-5).
//! Holds     keys, history, users and roles stay the same, byte for byte. A lease begins its whole TTL again.
//! Never     raises a version: a newer etcd does that when it starts.

use super::{
    CLUSTER, CLUSTER_VERSION, CONF_STATE, DOWNGRADE, LEASE, META, STORAGE_VERSION, TERM,
    save::{FIRST_STORAGE_VERSION, LeaseRecord},
};
use crate::bbolt::{Database, Layout, PairSink, ReadAt, ReadError, WriteError};
use cairn_core::Version;
use prost::Message as _;
use std::io::Write;

/// The oldest etcd whose files Cairn reads and writes.
pub const OLDEST: Version = Version::new(3, 4);

#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Writes a copy of a database that etcd of `version` starts on.
///
/// # Errors
/// If the database is corrupt, or `out` fails.
pub fn convert(source: impl ReadAt, version: Version, out: &mut dyn Write) -> Result<(), ConvertError> {
    let database = Database::open(source)?;
    let is_newer =
        |text: &[u8]| Version::parse(&String::from_utf8_lossy(text)).is_some_and(|found| found > version);
    let fill = |pairs: &mut PairSink<'_>| {
        for name in database.buckets()? {
            let Some(bucket) = database.bucket(&name)? else { continue };
            pairs.bucket(&name)?;
            let mut cursor = bucket.cursor();
            while let Some((key, value)) = cursor.next()? {
                match (&name[..], key) {
                    (CLUSTER, DOWNGRADE) => {}
                    (META, STORAGE_VERSION) if version < FIRST_STORAGE_VERSION => {}
                    (META, TERM | CONF_STATE) if version == OLDEST => {}
                    (META, STORAGE_VERSION) | (CLUSTER, CLUSTER_VERSION) if is_newer(value) => {
                        pairs.pair(key, version.to_string().as_bytes())?;
                    }
                    (LEASE, _) => match LeaseRecord::decode(value) {
                        Ok(LeaseRecord { id, ttl_s, .. }) => {
                            pairs.pair(key, &LeaseRecord::with_whole_ttl(id, ttl_s).encode_to_vec())?;
                        }
                        Err(_) => pairs.pair(key, value)?,
                    },
                    _ => pairs.pair(key, value)?,
                }
            }
        }
        Ok::<_, ConvertError>(())
    };
    Layout::measure(fill)?.write(out, fill)
}
